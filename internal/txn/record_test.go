package txn

import (
	"slices"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

var catalog = func() *route.Catalog {
	c, err := route.NewCatalog([][]string{
		{"relation", "t", "", "", ""},
		{"function", "set_config", "v", "b", ""},
		{"function", "sets", "s", "", "SELECT set_config('a.b', 'x', true)"},
	})
	if err != nil {
		panic(err)
	}
	return c
}()

func classify(sql string) *route.Class { return new(route.Classify([]byte(sql), true, catalog)) }

type text string

func (s text) SQL() []byte             { return []byte(s) }
func (s text) ParseBody(uint32) []byte { return []byte(s) }

// run records a batch on a follower. Its form is "SQL" for a Query, or "VERB portal: SQL" with the verbs bind, execute (after a
// Bind) and fetch (an Execute that leaves rows).
func run(x *Txn, line string) {
	var b Batch
	events := []PortalEvent{{Kind: UnnamedDropped}}
	if head, sql, ok := strings.Cut(line, ": "); ok {
		verb, name, _ := strings.Cut(head, " ")
		p := NewPortal(name, text(sql), classify(sql), nil)
		events = map[string][]PortalEvent{"bind": {{Bound, p}}, "execute": {{Bound, p}, {Executed, p}}, "fetch": {{Bound, p}, {Suspended, p}}}[verb]
	} else {
		b.Entry, b.Chains = EntryFor(classify(line), []byte(line)), classify(line).Chain
	}
	x.FinishBatch(wire.InTx, false)
	x.RecordOnFollower(&b, &Outcome{Ended: strings.HasPrefix(line, "commit"), Portals: slices.Values(events)}, eventualPolicy)
	if names := x.Record().UnknownSettings(); names != nil {
		x.Record().SetValues("values of " + strings.Join(names, " "))
	}
}

func describeReplay(r *Record, next Next) string {
	if m, _ := r.Mobility(next.ReplacesUnnamedPortal); !r.IsComplete() || m == OnlyToEnd {
		return "cannot move"
	}
	var steps []string
	for step := range r.Replay(next) {
		if step.Kind != RunSQL {
			stmt, _ := step.Portal.Bound()
			step.SQL = [...]string{RunBound: "bound", RunInPortal: "in", TryInPortal: "try", EmptyPortal: "empty"}[step.Kind] + " " + step.Portal.Name() + ": " + string(stmt.SQL())
		}
		steps = append(steps, step.SQL)
	}
	return strings.Join(steps[1:], " | ")
}

func TestReplay(t *testing.T) {
	const computed, given = "select set_config('a.b', (table t), true)", "select set_config('a.b', $1, true)"
	for script, want := range map[string]string{ // what follows the BEGIN
		"table t | show timezone | table t":                      "SELECT 1",
		"savepoint a | set local a.b = '$' | rollback to a":      "savepoint a | set local a.b = '$' | rollback to a",
		"select set_config('a.b', 'x', false)":                   "select set_config('a.b', 'x', false)",
		"execute: " + given + " | table t":                       "bound : " + given + " | SELECT 1",
		"execute p: " + given:                                    "in p: " + given,
		"savepoint a | " + computed + " | release a":             "savepoint a | values of a.b | release a",
		"execute p: " + computed:                                 "values of a.b | empty p: " + computed,
		"execute: table t":                                       "empty : table t",
		"execute p: table t | execute p: select 2":               "SELECT 1 | empty p: select 2",
		"execute: explain analyze table t":                       "SELECT 1",
		"execute: show timezone":                                 "try : show timezone",
		"bind: set a.b = 'x' | table t":                          "SELECT 1",
		"set local a.b = 'x' | commit and chain | table t":       "ROLLBACK AND CHAIN | SELECT 1",
		"commit; begin":                                          "cannot move",
		"fetch: table t":                                         "cannot move",
		"bind p: table t":                                        "cannot move",
		"select set_config('a.b', (table t), false)":             "cannot move",
		"select sets()":                                          "cannot move",
		"set a.b = '" + strings.Repeat("x", MaxBytes) + "'":      "cannot move",
		strings.Repeat("savepoint a | ", maxEntries) + "table t": "cannot move",
	} {
		var x Txn
		x.ExpectOnFollower("", eventualPolicy)
		run(&x, "begin read only")
		for line := range strings.SplitSeq(script, " | ") {
			run(&x, line)
		}
		if got := describeReplay(x.Record(), Next{}); got != want {
			t.Errorf("%.100s:\ngot  %.100s\nwant %s", script, got, want)
		}
	}
}

func TestReplayOmitsWhatTheNextBatchReplaces(t *testing.T) {
	var x Txn
	x.Defer(Modes{}, eventualPolicy, false)
	run(&x, "begin")
	run(&x, "execute: table t")
	for next, want := range map[Next]string{{}: "empty : table t", {true, false}: SnapshotSQL, {true, true}: ""} {
		if got := describeReplay(x.Record(), next); got != want {
			t.Errorf("%+v: %q, want %q", next, got, want)
		}
	}
}

// The values that are read after a batch are not those at a savepoint within it.
func TestValuesAreNotKnownBeforeLaterCommand(t *testing.T) {
	computed, savepoint := Entry{kind: computedEntry, names: []string{"app.tenant"}}, CommandEntry("SAVEPOINT a")
	for i, tt := range []struct {
		batch    []Entry
		complete bool
	}{
		{[]Entry{computed, ReadEntry(), computed}, true},
		{[]Entry{savepoint, computed}, true},
		{[]Entry{computed, savepoint}, false},
		{[]Entry{computed, savepoint, computed}, false},
	} {
		r := Record{entries: []Entry{CommandEntry("BEGIN")}}
		for _, e := range tt.batch {
			r.Add(e)
		}
		if r.SetValues("SELECT"); r.IsComplete() != tt.complete {
			t.Errorf("batch %d: complete is %t", i, r.IsComplete())
		}
	}
}

func TestStartTimeIsLostOnlyAfterUse(t *testing.T) {
	var x Txn
	x.ExpectOnFollower("", eventualPolicy)
	x.Record().Replayed()
	if x.Record().RecordStartTimeUse(); x.HasLostStartTime() {
		t.Error("a move before the first use counts")
	}
	if x.Record().Replayed(); !x.HasLostStartTime() {
		t.Error("a move after the first use does not count")
	}
	if x.RecordChainOnLeader(); x.HasLostStartTime() {
		t.Error("it counts for the next transaction")
	}
}
