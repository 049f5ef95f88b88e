package main

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestHangupAndBrokenPipeDoNotEndTheProcess(t *testing.T) {
	if os.Getenv("LSNPROXY_TEST_HANGUP") == "" { // the signal must reach no other test
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=1m")
		cmd.Env = append(os.Environ(), "LSNPROXY_TEST_HANGUP=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	underNohup := signal.Ignored(syscall.SIGHUP)
	ctx, stop := notifyOnExitSignal(t.Context())
	defer stop()
	reader, writer, err := os.Pipe()
	pgtest.Must(t, err)
	pgtest.Must(t, errors.Join(reader.Close(), unix.Dup2(int(writer.Fd()), 2)))
	if _, err := os.Stderr.WriteString("a log line"); !errors.Is(err, syscall.EPIPE) || ctx.Err() != nil {
		t.Fatalf("the write returned %v, and the context has %v", err, ctx.Err())
	}
	pgtest.Must(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
	if !underNohup {
		<-ctx.Done()
	}
}
