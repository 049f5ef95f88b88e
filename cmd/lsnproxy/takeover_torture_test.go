//go:build torture

package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTortureTakeOver reloads and replaces a proxy ten times, with 16 pgbench clients and 2,000
// idle clients. No client may see an error or be disconnected.
func TestTortureTakeOver(t *testing.T) {
	const busy, idle, times = 16, 2000, 10
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	f := startTakeOverFixture(t, c, "--set", "max_clients=3000")
	_, port, _ := strings.Cut(f.clients, ":")
	if out, err := exec.Command(c.Program("pgbench"), "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-i", "-q", "postgres").CombinedOutput(); err != nil {
		t.Fatalf("%s", out)
	}
	waiting := make([]*pgconn.PgConn, idle)
	for i := range waiting {
		conn, err := pgconn.Connect(t.Context(), fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable&application_name=idle%d", f.clients, i))
		pgtest.Must(t, err)
		defer conn.Close(t.Context())
		waiting[i] = conn
	}
	load := startPgbench(t, c, port, "-c", strconv.Itoa(busy), "-T", "3600")
	pid := f.cmd.Process.Pid
	for range times {
		f.awaitLoad(20)
		pgtest.Must(t, syscall.Kill(pid, syscall.SIGHUP))
		f.awaitLine(`configuration reloaded`)
		begun := time.Now()
		next := f.upgrade(pid)
		served := time.Since(begun)
		for range 2 { // the old and the new process each log one of these lines
			m := f.awaitLine(`msg=stopped|msg="take-over finished; the old process has no clients left" taken=(\d+)`)
			if n, err := strconv.Atoi(m[1]); err == nil && n < busy+idle {
				t.Errorf("%d clients were handed over, want %d", n, busy+idle)
			}
		}
		t.Logf("served by the new process after %v, all clients there after %v; it has %s", served, time.Since(begun), resourceUsage(t, next))
		pid = next
	}
	f.awaitLoad(20)
	load.stop()
	for i, conn := range waiting {
		all, err := conn.Exec(t.Context(), "SELECT current_setting('application_name')").ReadAll()
		if err != nil || string(all[0].Rows[0][0]) != fmt.Sprintf("idle%d", i) {
			t.Fatalf("idle client %d: %v, %v", i, all, err)
		}
	}
	pgtest.Must(t, syscall.Kill(pid, syscall.SIGTERM))
	f.awaitLine(`msg=stopped`)
}

// resourceUsage describes the open files and peak memory of a process.
func resourceUsage(t *testing.T, pid int) string {
	t.Helper()
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	pgtest.Must(t, err)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	pgtest.Must(t, err)
	return fmt.Sprintf("%d files, at most %s of memory", len(files), regexp.MustCompile(`VmHWM:\s+(.*)`).FindSubmatch(status)[1])
}
