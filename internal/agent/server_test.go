package agent

import (
	"errors"
	"net"
	"syscall"
	"testing"
	"time"
)

// The second descriptor stands for a child process between fork and exec.
func TestLockOutlastsAChildOfThePreviousAgent(t *testing.T) {
	data := t.TempDir()
	first, err := lockDataDir(data)
	must(t, err)
	if _, err := lockDataDir(data); !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatalf("a second agent: %v", err)
	}
	inherited, err := first.(*net.UnixListener).File()
	must(t, errors.Join(err, first.Close()))
	time.AfterFunc(50*time.Millisecond, func() { inherited.Close() })
	next, err := lockDataDir(data)
	must(t, err)
	must(t, next.Close())
}
