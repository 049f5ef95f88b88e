package bench

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestWorkloads runs every workload once in each supported mode, in parallel. Only stale-reads runs
// alone: it expects its account's balance to grow, and other workloads subtract from any account.
func TestWorkloads(t *testing.T) {
	pgtest.Long(t)
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	load := setUpPgbench(t, c)
	load.accounts = 100_000
	pgtest.Must(t, createFunctions(t.Context(), c.Leader().URL("postgres"), Workloads))
	pgtest.Must(t, c.WaitStreaming(t.Context()))
	follower, err := pgx.Connect(t.Context(), c.Followers()[0].URL("postgres"))
	pgtest.Must(t, err)
	defer follower.Close(t.Context())
	_, err = follower.Exec(t.Context(), "SELECT pg_wal_replay_pause()")
	pgtest.Must(t, err)
	pgtest.Eventually(t, "replay is paused", func() bool {
		var paused bool
		pgtest.Must(t, follower.QueryRow(t.Context(), "SELECT pg_get_wal_replay_pause_state() = 'paused'").Scan(&paused))
		return paused
	})

	leader := &system{address: c.Leader().Addr()}
	t.Run("each", func(t *testing.T) {
		for _, w := range workloads {
			for _, mode := range Modes {
				if !w.supportsMode(mode) {
					continue
				}
				t.Run(w.name+"/"+mode, func(t *testing.T) {
					if w.name != "stale-reads" {
						t.Parallel()
					}
					m, err := load.runWorkload(t.Context(), leader, Cell{Workload: w.name, Mode: mode, Clients: 1}, func() {})
					if err != nil || m.Transactions == 0 || m.TPS <= 0 || m.Latency <= 0 || m.Stale > 0 {
						t.Errorf("%+v, %v", m, err)
					}
				})
			}
		}
		// Control: replay is paused on the follower, so every read there must be stale.
		t.Run("stale", func(t *testing.T) {
			behind := &system{address: c.Followers()[0].Addr(), writeAddress: c.Leader().Addr()}
			m, err := load.runWorkload(t.Context(), behind, Cell{Workload: "stale-reads", Mode: "simple", Clients: 1}, func() {})
			if err != nil || m.Stale == 0 || m.Stale != m.Transactions {
				t.Errorf("%+v, %v", m, err)
			}
		})
		t.Run("rate", func(t *testing.T) {
			t.Parallel()
			limited := load
			limited.rate = 50
			m, err := limited.runWorkload(t.Context(), leader, Cell{Workload: "select-only", Mode: "prepared", Clients: 2}, func() {})
			if err != nil || m.Transactions > 100 || m.P50 <= 0 || m.P50 > m.P99 || m.P99 > m.P999 {
				t.Errorf("%+v, %v", m, err)
			}
		})
	})
}

func TestCellsSkipUnsupportedModes(t *testing.T) {
	o := Options{Workloads: []string{"pipeline", "copy"}, Modes: Modes, Clients: []int{1}}
	want := []Cell{{"pipeline", "extended", 1}, {"pipeline", "prepared", 1}, {"copy", "simple", 1}}
	if diff := cmp.Diff(want, o.Cells()); diff != "" {
		t.Error(diff)
	}
}

// TestRate checks that the latency test's rate is 80% of the slowest system's median throughput.
func TestRate(t *testing.T) {
	var runs []Run
	for name, all := range map[string][]float64{"a": {500, 90, 1000}, "b": {300, 310, 1}} {
		for _, tps := range all {
			runs = append(runs, Run{System: name, Measurement: Measurement{TPS: tps}})
		}
	}
	if got := (Options{}).latencyTestRate(runs); got != 240 {
		t.Errorf("%d a second", got)
	}
}

func TestMoved(t *testing.T) {
	now := Ratios{"a": {1, 0.9, 1.1}, "b": {2, 1.9, 2.1}, "c": {0.5, 0.4, 0.6}, "new": {9, 9, 9}}
	was := Ratios{"a": {1.2, 1.05, 1.3}, "b": {1, 0.9, 1.1}, "c": {1, 0.9, 1.1}, "gone": {1, 1, 1}}
	lines, worse := now.Moved(was)
	want := "b: worse, 2.00 (1.90 to 2.10) of PgBouncer's, was 1.00 (0.90 to 1.10)\n" +
		"c: better, 0.50 (0.40 to 0.60) of PgBouncer's, was 1.00 (0.90 to 1.10)\n"
	if diff := cmp.Diff(want, lines); diff != "" || !worse {
		t.Error(diff, worse)
	}
	delete(now, "b")
	if _, worse := now.Moved(was); worse {
		t.Error("an improvement was reported as worse")
	}
	path := t.TempDir() + "/ratios.json"
	pgtest.Must(t, now.Write(path))
	back, err := ReadRatios(path)
	if diff := cmp.Diff(now, back); diff != "" || err != nil {
		t.Error(diff, err)
	}
}

// TestReportExtraTablesAndChart checks the latency table, the stale-read table and the SVG chart.
func TestReportExtraTablesAndChart(t *testing.T) {
	r := exampleReport()
	r.Options.Latencies = true
	r.Options.Workloads, r.Options.Modes = []string{"select-only", "stale-reads"}, []string{"simple", "prepared"}
	for name, p99 := range map[string]time.Duration{Proxy: time.Millisecond, PgBouncerLeader: 2 * time.Millisecond} {
		rated := newTestRun(0, 16, name, "", 80, 10*time.Millisecond)
		rated.Rate, rated.P50, rated.P99, rated.P999 = 80, time.Millisecond, p99, 3*time.Millisecond
		r.Runs = append(r.Runs, rated)
	}
	stale := newTestRun(0, 1, PgBouncerFollower, "", 100, 0)
	stale.Workload, stale.Mode, stale.Stale = "stale-reads", "simple", 125
	r.Runs = append(r.Runs, stale)
	text := r.Markdown()
	for _, line := range []string{
		"| 16 | 80 | lsnproxy | 1.00 | 1.00 | 3.00 | 0.50 |",
		"| 1 | PgBouncer to a follower | 12.50% | 100 |",
	} {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("no line %s in\n%s", line, text)
		}
	}
	if got := r.Ratios()["select-only, prepared, 16 clients: p99"]; got != (Spread{0.5, 0.5, 0.5}) {
		t.Errorf("ratio of p99: %v", got)
	}
	picture := r.SVG()
	for _, part := range []string{"select-only, prepared protocol, clients: 1<", ">25.0 us<", ">40.0 us<"} {
		if strings.Count(picture, part) != 1 {
			t.Errorf("%q is not once in\n%s", part, picture)
		}
	}
	if r.Runs = slices.DeleteFunc(r.Runs, Run.Server); r.SVG() != "" {
		t.Error("SVG is not empty although no system has a process")
	}
}
