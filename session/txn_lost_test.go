package session_test

import (
	"bytes"
	"errors"
	"io"
	"sync/atomic"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/wire"
)

// TestRollbackWhileConnectionsFail simulates a server that loses several connections in a row.
// COMMIT or ROLLBACK of a transaction whose connection was lost must return the tag ROLLBACK, even
// if the next connections fail too.
func TestRollbackWhileConnectionsFail(t *testing.T) {
	t.Parallel()
	var failuresLeft atomic.Int32 // number of connections still to close instead of responding
	spoil := func([]byte) pgtest.Meddler {
		return func(proxy io.Writer, msg []byte) (bool, error) {
			answer := msg[0] == wire.CommandComplete && (bytes.Contains(msg, []byte("BEGIN")) || bytes.Contains(msg, []byte("SELECT 7")))
			if answer && failuresLeft.Add(-1) >= 0 {
				return false, errors.New("gone")
			}
			_, err := proxy.Write(msg)
			return false, err
		}
	}
	p := startProxy(t, nil, func(s *settings) {
		s.addresses = []string{pgtest.NewSpoiler(t, sharedCluster(t).Leader().Addr(), spoil).Addr()}
	})
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	for _, end := range []string{"rollback", "commit"} {
		failuresLeft.Store(0)
		mustExec(t, conn, "begin", holdLeaderConn)
		failuresLeft.Store(1)
		if _, err := conn.Exec(t.Context(), "select generate_series(1, 7)"); sqlState(err) != "08006" {
			t.Fatalf("under a statement: %v", err)
		}
		failuresLeft.Store(3)
		if tag, err := conn.Exec(t.Context(), end); err != nil || tag.String() != "ROLLBACK" {
			t.Errorf("%s: %q, %v", end, tag, err)
		}
		mustExec(t, conn, "select 1")
	}
}
