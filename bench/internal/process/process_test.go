package process

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// readRusageCPU returns this process's CPU time from getrusage, as an independent reference.
func readRusageCPU(t *testing.T) time.Duration {
	t.Helper()
	var r unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &r); err != nil {
		t.Fatal(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// TestUsage compares the CPU clock with getrusage. The work runs on a thread that exits before the
// second reading, and that thread's time must still be counted.
func TestUsage(t *testing.T) {
	before, err := readUsage(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	outer := readRusageCPU(t)
	done := make(chan struct{})
	go func() { // awaited below
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread ends too
		for start := readRusageCPU(t); readRusageCPU(t)-start < 200*time.Millisecond; {
		}
	}()
	<-done
	inner := readRusageCPU(t) - outer
	after, err := readUsage(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	spent, err := after.Since(before)
	if err != nil {
		t.Fatal(err)
	}
	if inner < 200*time.Millisecond || spent < inner-time.Millisecond {
		t.Errorf("CPU clock %v, getrusage within it %v", spent, inner)
	}
}

func TestUsageClocksDisagree(t *testing.T) {
	second := Usage{CPU: time.Second, ticks: time.Second}
	if got, err := second.Since(Usage{}); err != nil || got != time.Second {
		t.Errorf("%v, %v", got, err)
	}
	// Simulate lost threads: the CPU clock is missing a tenth of the time.
	if _, err := (Usage{CPU: 900 * time.Millisecond, ticks: time.Second}).Since(Usage{}); err == nil {
		t.Error("a 10% difference between the clocks was not detected")
	}
}

func TestParseStat(t *testing.T) {
	text := "4711 (a ) (name) S 1 4711 4711 0 -1 4194560 9 0 0 0 250 50 7 3 20 0 7 0 12345 1 2 3\n"
	want := stat{parent: 1, cpu: 3 * time.Second, childrenCPU: 100 * time.Millisecond}
	if got, err := parseStat(text); err != nil || got != want {
		t.Errorf("%v, %v, want %v", got, err, want)
	}
	for _, bad := range []string{"", "1 (x) S 1 2", "1 (x) S 1 4711 4711 0 -1 4194560 9 0 0 0 a b 0 0"} {
		if _, err := parseStat(bad); err == nil {
			t.Errorf("%q: no error", bad)
		}
	}
}

// TestServerCPU checks that a backend's time counts once, before and after it ends.
func TestServerCPU(t *testing.T) {
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	before, err := ServerCPU(leader.DataDir())
	pgtest.Must(t, err)
	conn, err := pgconn.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	backend := int(conn.PID())
	var used Usage
	for used.CPU < 300*time.Millisecond {
		pgtest.Must(t, conn.Exec(t.Context(), "SELECT count(*) FROM generate_series(1, 50000)").Close())
		used, err = readUsage(backend)
		pgtest.Must(t, err)
	}
	check := func(when string) {
		after, err := ServerCPU(leader.DataDir())
		if got := after - before; err != nil || got < used.CPU-2*tick || got >= 2*used.CPU-2*tick {
			t.Errorf("%s: the server used %v, the backend %v; error %v", when, got, used.CPU, err)
		}
	}
	check("while the backend runs")
	pgtest.Must(t, conn.Close(t.Context()))
	for unix.Kill(backend, 0) == nil {
		time.Sleep(10 * time.Millisecond)
	}
	check("after the backend has ended")
}

func TestResident(t *testing.T) {
	if rss, err := readResident(os.Getpid()); err != nil || rss < 1<<20 {
		t.Errorf("%d bytes, %v", rss, err)
	}
}

func TestProcess(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	p, err := Start(exec.Command("/bin/sh", "-c", "echo ready; exec sleep 1000"), nil, log)
	if err != nil {
		t.Fatal(err)
	}
	if !p.Running() {
		t.Error("not running")
	}
	p.Stop()
	if p.Running() {
		t.Error("still running")
	}
	p, err = Start(exec.Command("/bin/sh", "-c", "echo no such luck >&2; exit 1"), nil, log)
	if err != nil {
		t.Fatal(err)
	}
	<-p.done
	if got := p.LogTail(); got != "no such luck" {
		t.Errorf("the log ends with %q", got)
	}
	p.Stop() // stopping a process that has exited is harmless
}
