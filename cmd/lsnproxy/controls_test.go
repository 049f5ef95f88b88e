package main

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestControlsSurviveTakeOver checks that controls survive a reload and a take-over, and that the
// new process's commands release a write that waits in the old process.
func TestControlsSurviveTakeOver(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	p := startLsnproxy(t, "serve", "--node", cluster.Nodes()[0].Addr(), "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "console.users=postgres")
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	cli := func(args ...string) string { return runToExit(t, true, append(args, "--http", m[2])...) }
	proxytest.WaitReady(t, m[2], 200, "leader")
	conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	console, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/lsnproxy?sslmode=disable")
	pgtest.Must(t, err)
	proxytest.Exec(t, console, "PAUSE template1")
	pgtest.Must(t, console.Close(t.Context()))
	cli("block", "0123456789abcdef")
	cli("pause", "--writes")
	cli("reload")
	written := make(chan error, 1)
	go func() {
		_, err := conn.Exec(t.Context(), "CREATE TABLE t ()")
		written <- err
	}()
	pgtest.Eventually(t, "the write waits", func() bool { return strings.Contains(cli("show", "clients"), "active") })

	p.upgrade(p.cmd.Process.Pid)
	pgtest.Eventually(t, "the old process has closed its HTTP port", func() bool {
		_, clients := proxytest.Get(t, m[2], "/show/clients")
		return !strings.Contains(clients, "active")
	})
	controls := cli("show", "controls")
	for _, want := range []string{`RESUME "template1"`, "UNBLOCK 0123456789abcdef", "RESUME WRITES"} {
		if !strings.Contains(controls, want) {
			t.Errorf("%s is missing after the take-over:\n%s", want, controls)
		}
	}
	if len(written) > 0 {
		t.Fatalf("the write did not wait: %v", <-written)
	}
	cli("resume", "--writes")
	pgtest.Must(t, <-written)
}
