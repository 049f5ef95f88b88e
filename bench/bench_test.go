package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestMain also lets the test binary act as a client process for TestCrowd.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "-clients-of" {
		if err := RunClients(os.Args[2:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(pgtest.FailOnPanics(m))
}

func smallOptions() Options {
	return Options{
		Systems:   []string{"direct"},
		Workloads: []string{"select-only"},
		Modes:     []string{"simple", "prepared"},
		Clients:   []int{2},
		Seconds:   1, Rounds: 1, Scale: 1, Followers: 1, Pool: 5,
	}
}

// TestCompare runs a small but complete comparison. It includes PgBouncer if that is installed;
// otherwise it checks that the error says how to install PgBouncer.
func TestCompare(t *testing.T) {
	pgtest.Long(t)
	o := smallOptions()
	want := map[string]int{DirectLeader: 2, DirectFollower: 2}
	peer := o
	peer.Systems = append(peer.Systems, "pgbouncer")
	if err := peer.findPrograms(); err == nil {
		o = peer
		want[PgBouncerLeader], want[PgBouncerFollower] = 2, 2
	} else if !strings.Contains(err.Error(), "apt-get install pgbouncer") {
		t.Error(err)
	}
	var progressLines []string
	o.Progress = func(line string) { progressLines = append(progressLines, line) }
	report, err := Compare(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[string]int)
	for _, r := range report.Runs {
		got[r.System]++
		if r.Transactions == 0 || r.TPS <= 0 || r.Latency <= 0 {
			t.Errorf("nothing measured: %v", r)
		}
		peer := strings.HasPrefix(r.System, "PgBouncer")
		if peer != r.Server() || peer != (r.CPU > 0) {
			t.Errorf("%s: CPU %v, RSS %d", r.System, r.CPU, r.RSS)
		}
	}
	for name, n := range want {
		if got[name] != n {
			t.Errorf("%d runs of %s, want %d", got[name], name, n)
		}
	}
	if len(progressLines) != len(report.Runs) {
		t.Errorf("progress was reported for %d of %d runs", len(progressLines), len(report.Runs))
	}
	t.Log(report.Markdown())
}

// TestSystemsAreStopped checks that stop ends a started process, and that a system that cannot
// start is reported.
func TestSystemsAreStopped(t *testing.T) {
	path, err := exec.LookPath("sleep")
	if err != nil {
		t.Fatal(err)
	}
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	l := &systemSet{dir: t.TempDir()}
	s := &system{name: "sleeper"}
	err = l.startSystem(t.Context(), s, func(string) (*process.Process, error) {
		return process.Start(exec.Command(path, "1000"), nil, l.dir+"/log")
	}, func(context.Context) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	pid := s.server.PID()
	l.stop()
	if err := unix.Kill(pid, 0); !errors.Is(err, unix.ESRCH) {
		t.Errorf("the process is still there: %v", err)
	}

	o := smallOptions()
	o.Systems, o.Proxy = []string{"lsnproxy"}, "/bin/false"
	if _, err := startSystems(t.Context(), o, clusters{shared: c, proxy: c}); err == nil || !strings.Contains(err.Error(), "lsnproxy is not ready") {
		t.Errorf("error %v, want one that says lsnproxy is not ready", err)
	}
}

func TestFindPrograms(t *testing.T) {
	for _, test := range []struct {
		name string
		o    Options
		want string
	}{
		{"no proxy", Options{Systems: []string{"lsnproxy"}, Proxy: "no/such"}, "make build"},
		{"no pgbouncer", Options{Systems: []string{"pgbouncer"}, PgBouncer: "no/such"}, "apt-get install pgbouncer"},
		{"a misspelt system", Options{Systems: []string{"pgbuncer"}}, `"pgbuncer"`},
	} {
		if _, err := Compare(t.Context(), test.o); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: %v", test.name, err)
		}
	}
	if _, err := findPgbench("/no/such/postgres"); err != nil && !strings.Contains(err.Error(), "install") {
		t.Error(err)
	}
}

func TestSupportsNamedStatements(t *testing.T) {
	for version, want := range map[string]bool{
		"PgBouncer 1.18.0": false, "PgBouncer 1.20.1": false, "PgBouncer 1.21.0": true,
		"PgBouncer 1.25.2": true, "PgBouncer 2.0": true, "no number": false,
	} {
		if supportsNamedStatements(version) != want {
			t.Errorf("%s: %v", version, !want)
		}
	}
}

func TestPgBouncerConfig(t *testing.T) {
	text, err := pgbouncerConfig{poolMode: "session", poolSize: 7}.render("127.0.0.1:6432", "127.0.0.1:5432")
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"postgres = host=127.0.0.1 port=5432 dbname=postgres user=postgres",
		"listen_port = 6432", "pool_mode = session", "default_pool_size = 7",
	} {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("no line %q in\n%s", line, text)
		}
	}
	if strings.Contains(text, "max_prepared_statements") {
		t.Error("max_prepared_statements is set, which version 1.18 rejects")
	}
	if text, _ = (pgbouncerConfig{namedStatements: true}).render("a:1", "b:2"); !strings.Contains(text, "max_prepared_statements") {
		t.Error("max_prepared_statements is not set")
	}
}
