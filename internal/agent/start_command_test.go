package agent

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestStartCommandReportsOnlyItsOwnOutput(t *testing.T) {
	for data, want := range map[string]string{t.TempDir(): "exit status 3: new", "/missing": "exit status 3: "} {
		_ = os.WriteFile(filepath.Join(data, rejoiner.ServerLogFile), []byte("old\n"), 0o600)
		a := &agent{Options: Options{Data: data, StartCommand: []string{"sh", "-c", "echo new >&2; exit 3"}}}
		if err := a.runStartCommand(t.Context()); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestStartCommandMayStayInTheForeground(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	proceed := filepath.Join(t.TempDir(), "proceed")
	a := &agent{Options: Options{Data: n.DataDir(), StartCommand: []string{
		"sh", "-c", `for i in $(seq 600); do test -e "$0" && break; sleep 0.1; done; echo still running`, proceed,
	}}}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	err := a.runStartCommand(ctx)
	cancel()
	must(t, err)
	must(t, os.WriteFile(proceed, nil, 0o600))
	for until := time.Now().Add(30 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if log, _ := os.ReadFile(filepath.Join(a.Data, rejoiner.ServerLogFile)); string(log) == "still running\n" {
			break
		} else if time.Now().After(until) {
			t.Fatalf("the command was killed, or has lost its output: %q", log)
		}
	}
}

func TestStartAsFollowerEndsWhenTheServerMayLead(t *testing.T) {
	for resume, waits := range map[lsn.LSN]bool{0: true, 1: false} {
		data := t.TempDir()
		must(t, os.WriteFile(filepath.Join(data, "PG_VERSION"), []byte("18\n"), 0o600))
		a := &agent{Options: Options{Data: data, StartCommand: []string{"sh", "-c", "sleep 1; exit 3"}}}
		a.state.timeout, a.state.server.pid, a.state.order.Resume = time.Second, 7, resume
		if err := a.newRepairer().startAsFollower(t.Context(), ""); (err != nil) != waits || waits && !strings.Contains(err.Error(), "exit status 3") {
			t.Errorf("resume at %v: %v", resume, err)
		}
	}
}
