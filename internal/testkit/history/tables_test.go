package history

import (
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTableRequirements checks one read of quiet, from time 100 to 110 through proxy A
// in session 1, after changes to a history that violates nothing.
func TestTableRequirements(t *testing.T) {
	type example struct {
		quiet, hot    *tableWrite // writes by clients 0 and 1
		earlier, read *tableRead
	}
	for name, test := range map[string]struct {
		change func(example)
		want   []Requirement
	}{
		"concurrent write": {func(e example) { e.quiet.end = 105 }, nil},
		"seen":             {func(e example) { e.read.rows[0][1] = 1 }, nil},
		"lost":             {func(e example) { e.quiet.durable = false }, nil},
		"unknown outcome":  {func(e example) { e.quiet.outcome = Unknown }, nil},
		"bypassing write":  {func(example) {}, []Requirement{SeesAllCommits}},
		"other proxy":      {func(e example) { e.quiet.address = "B" }, []Requirement{SeesAllProxies, SeesAllCommits}},
		"same proxy":       {func(e example) { e.quiet.address = "A" }, []Requirement{SeesSameProxy, SeesAllProxies, SeesAllCommits}},
		"own write":        {func(e example) { e.quiet.session = 1 }, []Requirement{SeesSession, SeesAllCommits}},
		"old write":        {func(e example) { e.quiet.start, e.quiet.end = 1, 2 }, []Requirement{SeesOldCommits, SeesAllCommits}},
		"plain BEGIN":      {func(e example) { e.read.begin = "BEGIN" }, []Requirement{SeesAllInBegin, SeesAllCommits}},
		"later write seen in another table": {
			func(e example) { e.earlier.rows[1][1] = 1 }, []Requirement{SeesSession, SeesAllCommits},
		},
		"concurrent write seen in another table": {
			func(e example) { e.earlier.rows[1][1], e.hot.start = 1, 55 }, []Requirement{SeesAllCommits},
		},
		"seen by another session": {
			func(e example) {
				e.earlier.session, e.earlier.query, e.earlier.rows[0][1], e.quiet.outcome = 2, e.read.query, 1, Unknown
			},
			[]Requirement{SeesEarlierReads},
		},
		"old timeline": {
			func(e example) { e.quiet.durable, e.earlier.rows[1][1], e.read.rows[0][1] = false, 1, 1 }, []Requirement{SeesSession},
		},
		"rolled back": {
			func(e example) { e.quiet.outcome, e.quiet.durable, e.read.rows[0][1] = Failed, false, 1 }, []Requirement{SeesOnlyWrites},
		},
		"never written": {func(e example) { e.read.rows[0][1] = 2 }, []Requirement{SeesOnlyWrites}},
		"missing row":   {func(e example) { e.read.rows = e.read.rows[1:] }, []Requirement{SeesOnlyWrites}},
	} {
		e := example{
			quiet:   &tableWrite{writer: 0, seq: 1, tables: []string{tableQuiet}, start: 50, end: 60, durable: true},
			hot:     &tableWrite{writer: 1, seq: 1, tables: []string{tableHot}, start: 70, end: 200, durable: true},
			earlier: &tableRead{query: tableQuery{tables: []string{tableHot}}, session: 1, start: 85, end: 90, rows: [][]int64{{0, 0}, {1, 0}}},
			read:    &tableRead{query: tableQuery{tables: []string{tableQuiet}}, session: 1, start: 100, end: 110, rows: [][]int64{{0, 0}, {1, 0}}, address: "A"},
		}
		test.change(e)
		h := tableHistory{writes: [][]*tableWrite{{e.quiet}, {e.hot}}, reads: []*tableRead{e.earlier, e.read}}
		var got []Requirement
		for requirement, n := range h.check(0, 80).Groups[""].Violations {
			if n > 0 {
				got = append(got, Requirement(requirement))
			}
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: violates %v, want %v", name, got, test.want)
		}
	}
}

func TestLaggingFollowerIsCounted(t *testing.T) {
	hot := &tableWrite{seq: 1, tables: []string{tableHot}, start: 80, end: 90, durable: true}
	read := &tableRead{query: tableQuery{tables: []string{tableQuiet}}, session: 1, start: 100, end: 110, rows: [][]int64{{0, 0}}, node: "a follower: b"}
	h := tableHistory{writes: [][]*tableWrite{{hot}}, reads: []*tableRead{read}}
	for delay, want := range map[time.Duration]int{20: 0, 40: 1} {
		if g := h.check(delay, 0).Groups[""]; g.OnLaggingFollower[SeesAllCommits] != want || g.OnLaggingFollower[SeesSession] != 0 {
			t.Errorf("delay %v: got %v", delay, g.OnLaggingFollower)
		}
	}
}

// TestTablesOnTheLeader shows that the workload, including all DDL, meets every
// requirement on a direct connection.
func TestTablesOnTheLeader(t *testing.T) {
	leader := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"deadlock_timeout": "20ms"}}).Leader()
	r, err := RunTables(t.Context(), TableOptions{
		Addresses: []string{leader.Addr()}, Leader: leader.Addr, Clients: make([]TableClient, 6), Seed: 1,
		Duration: 2 * time.Second, QuietInterval: 5 * time.Millisecond, DDLInterval: 30 * time.Millisecond,
	})
	pgtest.Must(t, err)
	t.Log(r)
	delete(r.Errors, "40P01") // DDL can deadlock with a transaction
	if g := r.Groups[""]; g.Violations != [Requirements]int{} || len(r.Errors) > 0 || r.Lost > 0 || r.Bypassed == 0 {
		t.Errorf("violations: %v", g.Examples)
	}
}
