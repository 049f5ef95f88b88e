package agent

import (
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"
)

func TestDirectoryIsNotTheNodesAfterAnotherServerHasRun(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	a := &agent{Options: Options{Node: listener.Addr().String(), Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}
	verified := nodeRecord{Node: a.Node, Data: a.Data}
	a.writeNodeRecord(verified)
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_, _ = conn.Read(make([]byte, len(sslRequest)))
			_, _ = conn.Write([]byte("N"))
			_ = conn.Close()
		}
	}()
	if a.checkNoOtherServer(t.Context(), time.Minute) == nil {
		t.Fatal("the other server was not found")
	}
	must(t, listener.Close())
	if err := a.checkNoOtherServer(t.Context(), time.Minute); err == nil || !strings.Contains(err.Error(), "has run") || a.wasVerifiedBefore() {
		t.Errorf("after the other server has stopped: %v", err)
	}
	restarted := &agent{Options: a.Options}
	if restarted.checkNoOtherServer(t.Context(), time.Minute) == nil {
		t.Error("forgotten in a restart")
	}
	a.writeNodeRecord(nodeRecord{})
	if a.checkNoOtherServer(t.Context(), time.Minute) == nil {
		t.Error("forgotten without a record")
	}
	a.writeNodeRecord(verified)
	must(t, restarted.checkNoOtherServer(t.Context(), time.Minute))
}
