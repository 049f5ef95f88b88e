package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// rowKey identifies a row of the workload. Rows that all sessions share have session 0.
type rowKey struct{ session, key int }

// rowVersions is the version of each row that exists on a server.
type rowVersions map[rowKey]int64

// mustReadRowVersions reads the workload's rows from the server at url, or fails the test.
func mustReadRowVersions(t *testing.T, url string) rowVersions {
	all, err := readRowVersions(t.Context(), url)
	pgtest.Must(t, err)
	return all
}

func readRowVersions(ctx context.Context, url string) (rowVersions, error) {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return nil, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	all := make(rowVersions)
	var k rowKey
	var version int64
	rows, err := conn.Query(ctx, "SELECT session, key, version FROM history_own UNION ALL SELECT 0, key, version FROM history_shared")
	if err == nil {
		_, err = pgx.ForEachRow(rows, []any{&k.session, &k.key, &version}, func() error { all[k] = version; return nil })
	}
	return all, err
}

// findLostWrites returns the acknowledged writes that are missing from the server state now. For a
// session's own rows it checks the last write. For shared rows it returns each write whose version
// is above the current one, or was assigned again on a later timeline.
func findLostWrites(events []history.Event, now rowVersions) (lost []history.Event) {
	type version struct{ key, number int64 }
	last := make(map[rowKey]history.Event)
	unsure := make(map[rowKey]bool) // a later write to the row has an unknown outcome
	again := make(map[version]history.Event)
	for _, e := range events {
		k := rowKey{e.Key.Owner, e.Key.N}
		switch {
		case e.Kind == history.Read:
		case e.Outcome == history.Unknown:
			unsure[k] = true
		case e.Outcome == history.Acked && k.session == 0:
			v := version{int64(k.key), e.Version}
			other, twice := again[v]
			if twice && writtenBefore(e, other) {
				e, other = other, e
			}
			again[v] = e
			if twice {
				lost = append(lost, other)
			}
			if e.Version > now[k] {
				lost = append(lost, e)
			}
		case e.Outcome == history.Acked:
			last[k], unsure[k] = e, false
		}
	}
	for k, e := range last {
		if found := now[k]; !unsure[k] && (e.Absent && found != 0 || !e.Absent && found != e.Version) {
			lost = append(lost, e)
		}
	}
	return lost
}

// writtenBefore reports whether write a happened before write b. It compares timelines first,
// because a response can arrive late.
func writtenBefore(a, b history.Event) bool {
	at, _ := lsn.ParseToken(a.Token)
	bt, _ := lsn.ParseToken(b.Token)
	return cmp.Or(cmp.Compare(at.Timeline, bt.Timeline), cmp.Compare(a.End, b.End)) < 0
}

// proxyTimeline identifies one proxy during one timeline.
type proxyTimeline struct {
	proxy    string
	timeline uint32
}

// lossEvidence is the data that must explain every lost write.
type lossEvidence struct {
	history       lsn.History             // history of the current leader's timeline
	failovers     []admin.Failover        // the recorded failovers
	ends          map[int]string          // why each session ended, from history.Result.Ends
	killedProxies map[proxyTimeline]bool  // proxies that died with the leader, so that their acknowledgements went unrecorded
	reportsLoss   func(token string) bool // whether a new session with this token gets the lost-write error
}

// checkLosses returns the lost writes that the evidence does not explain, and counts how sessions
// were notified. Each lost write must lie within the loss that its failover recorded, and its
// session must have been notified.
func (a *lossEvidence) checkLosses(lost []history.Event) (problems []string, notified map[string]int) {
	notified = make(map[string]int)
	for _, e := range lost {
		token, err := lsn.ParseToken(e.Token)
		if err != nil || e.Token == "" {
			problems = append(problems, fmt.Sprintf("lost write has no token: %v", e))
			continue
		}
		how := a.ends[e.Session]
		why := a.checkRecorded(token.Position)
		if how == "LS003" && why == inHistory { // the write's LSN was never learned, so the token is that of the previous write
			why = ""
		}
		if why != "" && !a.killedProxies[proxyTimeline{e.Address, token.Timeline}] {
			problems = append(problems, fmt.Sprintf("%s: %v, token %s", why, e, e.Token))
		}
		switch {
		case how == "LS001", how == "LS003":
			notified[how]++
		case how != "" && a.reportsLoss(e.Token):
			notified["LS001 by its token, after: "+how]++
		default:
			problems = append(problems, fmt.Sprintf("session was not told (%q): %v", how, e))
		}
	}
	return problems, notified
}

const inHistory = "write is lost although its LSN is in the leader's history"

// checkRecorded returns why the recorded failovers do not cover the loss of position p, or "" if
// they do.
func (a *lossEvidence) checkRecorded(p lsn.Position) string {
	i := slices.IndexFunc(a.history.Ancestors, func(s lsn.Switch) bool { return s.Timeline == p.Timeline })
	if i < 0 || p.LSN <= a.history.Ancestors[i].End {
		return inHistory
	}
	successor := a.history.Timeline
	if i+1 < len(a.history.Ancestors) {
		successor = a.history.Ancestors[i+1].Timeline
	}
	j := slices.IndexFunc(a.failovers, func(f admin.Failover) bool { return f.Timeline == successor })
	if j < 0 {
		return "lost in a change that is not recorded"
	}
	if bytes := uint64(p.LSN - a.history.Ancestors[i].End); bytes > a.failovers[j].LostAtMost {
		return fmt.Sprintf("lost %d bytes after the end of timeline %d, the record says %d at most", bytes, p.Timeline, a.failovers[j].LostAtMost)
	}
	return ""
}

// checkLossesReported checks every lost write against the recorded failovers and the errors that
// sessions received.
func (c *chaos) checkLossesReported(r *history.Result) {
	leader := c.cluster.Leader()
	lost := findLostWrites(r.Events, mustReadRowVersions(c.t, leader.URL("postgres")))
	s, err := c.fleet.Status(c.t.Context())
	pgtest.Must(c.t, err)
	a := lossEvidence{history: c.leaderHistory(s.Cluster.Decree.Timeline), failovers: s.Cluster.Failovers, ends: r.EndReasons, killedProxies: c.killedProxies, reportsLoss: c.tokenReportsLoss}
	problems, notified := a.checkLosses(lost)
	for _, w := range problems {
		c.t.Error(w)
	}
	hit := make(map[int]bool)
	for _, e := range lost {
		hit[e.Session] = true
	}
	c.t.Logf("%d acknowledged writes of %d sessions lost; told: %v", len(lost), len(hit), notified)
	if len(lost) == 0 {
		return
	}
	// Control: falsified evidence must fail the check.
	for i := range a.failovers {
		a.failovers[i].LostAtMost = 0
	}
	a.killedProxies = nil
	if problems, _ := a.checkLosses(lost); len(problems) < len(lost)-notified["LS003"] {
		c.t.Errorf("with a record that says nothing was lost, %d of %d are found", len(problems), len(lost))
	}
	a.ends = nil
	if _, notified := a.checkLosses(lost); len(notified) > 0 {
		c.t.Errorf("sessions count as notified without any error: %v", notified)
	}
}

// leaderHistory reads the history of a timeline from the leader's history file.
func (c *chaos) leaderHistory(timeline uint32) lsn.History {
	return readTimelineHistory(c.t, c.cluster.Leader().DataDir(), timeline)
}

func readTimelineHistory(t *testing.T, data string, timeline uint32) lsn.History {
	if timeline == 1 {
		return lsn.History{Timeline: 1}
	}
	file, err := os.ReadFile(filepath.Join(data, "pg_wal", fmt.Sprintf("%08X.history", timeline)))
	pgtest.Must(t, err)
	h, err := lsn.ParseHistory(timeline, file)
	pgtest.Must(t, err)
	return h
}

// tokenReportsLoss reports whether a new session with this token gets the lost-write error LS001.
func (c *chaos) tokenReportsLoss(token string) bool {
	return tokenReportsLossAt(c.t.Context(), "postgres://postgres@"+c.fleet.Members[0].ClientAddr+"/postgres?sslmode=disable", token)
}

func tokenReportsLossAt(ctx context.Context, url, token string) bool {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, url+"&lsnproxy.token="+token)
	if err == nil {
		defer conn.Close(context.WithoutCancel(ctx))
		_, err = conn.Exec(ctx, "SELECT FROM history_shared")
	}
	return err != nil && strings.Contains(err.Error(), "LS001")
}

// checkNothingLost checks that the leader has every acknowledged write.
func (c *chaos) checkNothingLost(r *history.Result) {
	now := mustReadRowVersions(c.t, c.cluster.Leader().URL("postgres"))
	lost := findLostWrites(r.Events, now)
	for _, e := range lost {
		c.t.Errorf("lost: %v; there is version %d", e, now[rowKey{e.Key.Owner, e.Key.N}])
	}
	acked := 0
	for _, e := range r.Events {
		if e.Kind != history.Read && e.Outcome == history.Acked {
			acked++
		}
	}
	c.t.Logf("%d acknowledged writes, %d found lost; sessions ended by %v", acked, len(lost), countValues(r.EndReasons))
}

func countValues(ends map[int]string) map[string]int {
	counts := make(map[string]int)
	for how := range maps.Values(ends) {
		counts[how]++
	}
	return counts
}

// TestLostWrites tests the checker itself: it must find lost writes and reject evidence that does
// not explain them.
func TestLostWrites(t *testing.T) {
	wrote := func(session, owner int, version int64, end time.Duration, token string) history.Event {
		kind := history.Update
		if owner == 0 {
			kind = history.Increment
		}
		return history.Event{Session: session, Kind: kind, Key: history.Key{Owner: owner, N: 1}, Version: version, End: end, Token: token, Address: fmt.Sprintf("p%d", session)}
	}
	events := []history.Event{
		wrote(1, 1, 1, 1, "7:1:0/100"), wrote(1, 1, 2, 2, "7:1:0/200"), // the second write is lost
		wrote(2, 2, 1, 3, "7:1:0/110"),
		wrote(2, 0, 1, 4, "7:1:0/120"), wrote(3, 0, 2, 7, "7:1:0/210"), wrote(2, 0, 2, 6, "7:2:0/300"), // version 2 is assigned again on timeline 2
		wrote(4, 0, 3, 7, "7:2:0/310"),
	}
	lost := findLostWrites(events, rowVersions{{1, 1}: 1, {2, 1}: 1, {0, 1}: 3})
	if len(lost) != 2 || lost[0].Session+lost[1].Session != 1+3 {
		t.Fatalf("lost: %v", lost)
	}
	if lost := findLostWrites(events, rowVersions{{1, 1}: 2, {2, 1}: 1, {0, 1}: 2}); len(lost) != 2 {
		t.Errorf("lost: %v", lost)
	}
	good := func() lossEvidence {
		return lossEvidence{
			history:     lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: 0x180}}},
			failovers:   []admin.Failover{{Timeline: 2, LostAtMost: 0x90}},
			ends:        map[int]string{1: "LS001", 3: "end of stream"},
			reportsLoss: func(string) bool { return true },
		}
	}
	for _, c := range []struct {
		name     string
		corrupt  func(*lossEvidence)
		problems int
	}{
		{"nothing", func(*lossEvidence) {}, 0},
		{"a proxy that died knew", func(a *lossEvidence) { a.failovers, a.killedProxies = nil, map[proxyTimeline]bool{{"p1", 1}: true} }, 1},
		{"too little recorded", func(a *lossEvidence) { a.failovers[0].LostAtMost = 0x8f }, 1},
		{"not recorded", func(a *lossEvidence) { a.failovers = nil }, 2},
		{"in the history", func(a *lossEvidence) { a.history.Ancestors[0].End = 0x200 }, 1},
		{"never told", func(a *lossEvidence) { a.ends = nil }, 2},
		{"not told elsewhere", func(a *lossEvidence) { a.reportsLoss = func(string) bool { return false } }, 1},
	} {
		a := good()
		c.corrupt(&a)
		if problems, _ := a.checkLosses(lost); len(problems) != c.problems {
			t.Errorf("%s: %q", c.name, problems)
		}
	}
}
