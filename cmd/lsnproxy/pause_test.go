package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/child"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestPauseCommand restarts all servers during `lsnproxy pause`. Neither busy clients nor a client
// that connects meanwhile may see an error. The pause must end when the command exits with any
// status, and when the pausing process is killed.
func TestPauseCommand(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startLsnproxy(t, "serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--node", cluster.Nodes()[0].Addr(), "--node", cluster.Nodes()[1].Addr())
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	clients, httpAddr := m[1], m[2]
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 1 of 1")
	pause := func(args ...string) *exec.Cmd {
		return exec.Command("lsnproxy", append([]string{"pause", "--http", httpAddr}, args...)...)
	}
	execSQL := func(sql string) error {
		c, err := pgconn.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
		if err != nil {
			return err
		}
		defer c.Close(t.Context())
		_, err = c.Exec(t.Context(), sql).ReadAll()
		return err
	}

	stop := startPgbenchLoop(t, cluster.Program("pgbench"), clients, 8)
	held, release := filepath.Join(t.TempDir(), "held"), filepath.Join(t.TempDir(), "over")
	const untilOver = "touch $0; while [ ! -e $1 ]; do sleep 0.02; done; exit 3"
	ended := make(chan struct{})
	go func() { // the test waits for ended below
		defer close(ended)
		out, err := pause("--", "sh", "-c", untilOver, held, release).CombinedOutput()
		if status := child.ToExitStatus(err); !errors.Is(status, child.ExitStatus(3)) || !strings.Contains(string(out), "clients resumed") {
			t.Errorf("%v, not the command's: %s", status, out)
		}
	}()
	running := func() bool { _, err := os.Stat(held); return err == nil }
	pgtest.Eventually(t, "the command runs", running)
	for _, n := range cluster.Nodes() {
		pgtest.Must(t, n.Stop(pgcluster.Fast))
	}
	late := make(chan error, 1)
	go func() { late <- execSQL("create table late (i int)") }() // the test receives from late below
	for _, n := range cluster.Nodes() {
		pgtest.Must(t, n.Start(t.Context()))
	}
	select {
	case err := <-late:
		t.Errorf("a client was served in the pause: %v", err)
	default:
	}
	pgtest.Must(t, os.WriteFile(release, nil, 0o600))
	<-ended
	if err := <-late; err != nil {
		t.Errorf("a client that came in the pause: %v", err)
	}
	t.Logf("%d transactions", stop())

	// A second pause is refused while one is active, and killing the pausing process ends the
	// pause.
	pgtest.Must(t, os.Remove(held))
	pgtest.Must(t, os.Remove(release))
	killed := pause("--", "sh", "-c", untilOver, held, release)
	pgtest.Must(t, killed.Start())
	pgtest.Eventually(t, "the command runs again", running)
	if out, err := pause("--", "true").CombinedOutput(); err == nil || !strings.Contains(string(out), "already paused") {
		t.Errorf("a second pause: %v: %s", err, out)
	}
	pgtest.Must(t, killed.Process.Kill())
	_ = killed.Wait()
	pgtest.Must(t, execSQL("select 1"))
	pgtest.Must(t, os.WriteFile(release, nil, 0o600)) // end the command, which outlived the killed process

	// A pause waits for an open transaction until --wait expires or a signal arrives.
	busy, err := pgconn.Connect(t.Context(), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer busy.Close(t.Context())
	_, err = busy.Exec(t.Context(), "begin; select 1").ReadAll()
	pgtest.Must(t, err)
	if out, err := pause("--wait", "200ms", "--", "true").CombinedOutput(); err == nil || !strings.Contains(string(out), "transactions or pinned sessions were still open") {
		t.Errorf("a pause that waits for a client: %v: %s", err, out)
	}
	impatient := pause("--", "true")
	pgtest.Must(t, impatient.Start())
	p.awaitLine("pausing")
	pgtest.Must(t, impatient.Process.Signal(syscall.SIGTERM))
	if err := child.ToExitStatus(impatient.Wait()); !errors.Is(err, child.ExitStatus(128+int(syscall.SIGTERM))) {
		t.Errorf("given up: %v", err)
	}
	pgtest.Must(t, execSQL("select 1"))
	_, err = busy.Exec(t.Context(), "commit; select 1").ReadAll()
	pgtest.Must(t, err)
}
