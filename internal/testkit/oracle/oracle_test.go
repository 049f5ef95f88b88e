package oracle

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

var (
	seedFlag   = flag.Uint64("oracle.seed", 1, "the seed of TestOracle")
	roundsFlag = flag.Int("oracle.rounds", 6, "the number of rounds with DDL in TestOracle")
)

const (
	databases = 4
	// minFollowerShare is the least share of the reads with an unchanged answer that must run on a
	// follower after a write. The others call VOLATILE functions, may read any table, or are sent
	// in a form that needs the leader.
	minFollowerShare = 0.2
)

func TestMain(m *testing.M) { os.Exit(pgtest.FailOnPanics(m).Run()) }

var trackedMetric = regexp.MustCompile(`(?m)^lsnproxy_wal_stream_databases (\d+)$`)

// startProxy starts a leader, two followers and a proxy whose configuration file has only addresses.
func startProxy(t *testing.T) Options {
	// Autovacuum would change pg_class between the two answers to a read.
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 2, Settings: map[string]string{"autovacuum": "off"}})
	o := Options{Leader: cluster.Leader().Addr(), Prefix: "oracle"}
	for _, follower := range cluster.Followers() {
		o.Followers = append(o.Followers, follower.Addr())
	}
	c, err := config.Load(config.Source{File: proxytest.WriteFile(t, fmt.Sprintf("nodes: [%s, %s]\nlisten: 127.0.0.1:0\nhttp: 127.0.0.1:0\n", o.Leader, strings.Join(o.Followers, ", ")))})
	pgtest.Must(t, err)
	p, err := proxy.Start(c, proxy.Options{Log: config.NewLogger(c.Log, slog.LevelWarn, t.Output())})
	pgtest.Must(t, err)
	t.Cleanup(func() { p.Close(0) })
	proxytest.WaitReady(t, p.HTTPAddr().String(), http.StatusOK, "")
	o.Proxy = p.ClientAddr().String()
	o.Tracked = func() (int, error) {
		_, metrics := proxytest.Get(t, p.HTTPAddr().String(), "/metrics")
		if match := trackedMetric.FindStringSubmatch(metrics); match != nil {
			return strconv.Atoi(match[1])
		}
		return 0, io.ErrUnexpectedEOF
	}
	return o
}

func mustRun(t *testing.T, o Options) *Report {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute+time.Duration(o.Rounds)*10*time.Second)
	defer cancel()
	report, err := Run(ctx, o)
	if err != nil {
		t.Fatalf("-oracle.seed %d -oracle.rounds %d: %v", o.Seed, o.Rounds, err)
	}
	return report
}

// checkFreshness runs the oracle on a new cluster, and fails the test if a read was wrong or the run proved too little.
func checkFreshness(t *testing.T, seed uint64, rounds int) {
	o := startProxy(t)
	o.Seed, o.Databases, o.Rounds = seed, pgtest.Size(2, databases), rounds
	report := mustRun(t, o)
	for _, d := range report.Differences {
		t.Errorf("-oracle.seed %d -oracle.rounds %d:\n%s\n\n%s", seed, rounds, d, d.Script)
	}
	if t.Failed() {
		return
	}
	t.Logf("seed %d: %d reads with a changed answer; %.0f%% of the others on followers: %v\nchanges with an effect: %v",
		seed, report.Changed, 100*report.FollowerShare(), report.Unchanged, report.Effective)
	if report.FollowerShare() < minFollowerShare {
		t.Errorf("%.0f%% of the reads with an unchanged answer ran on followers, want %.0f%%", 100*report.FollowerShare(), 100*minFollowerShare)
	}
	if want := 20 * rounds; report.Changed < want {
		t.Errorf("only %d reads had an answer that the followers lacked, want %d", report.Changed, want)
	}
}

func TestOracle(t *testing.T) {
	t.Parallel()
	checkFreshness(t, *seedFlag, pgtest.Size(2, *roundsFlag))
}

// TestOracleFindsStaleReads is the control: at level eventual the proxy reads from followers that lack the changes.
func TestOracleFindsStaleReads(t *testing.T) {
	t.Parallel()
	o := startProxy(t)
	o.Seed, o.Databases, o.Rounds, o.ReaderSetup = 1, 1, 5, "SET lsnproxy.consistency = eventual"
	report := mustRun(t, o)
	if len(report.Differences) == 0 {
		t.Fatalf("no stale read among %d with a changed answer", report.Changed)
	}
	if d := report.Differences[0]; !strings.Contains(d.Script, d.Change) || !strings.Contains(d.Script, d.Read) {
		t.Errorf("the script lacks the change or the read of\n%s\n\n%s", d, d.Script)
	}
}
