package txn

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

func TestStatusAndPlace(t *testing.T) {
	lostErr := &wire.Error{Code: "08006"}
	events := map[string]func(*Txn){
		"defer":   func(x *Txn) { x.Defer(Modes{}, eventualPolicy, false) },
		"idle":    func(x *Txn) { x.FinishBatch(wire.Idle, false) },
		"error":   func(x *Txn) { x.FinishBatch(wire.Idle, true) },
		"open":    func(x *Txn) { x.FinishBatch(wire.InTx, false) },
		"failed":  func(x *Txn) { x.FinishBatch(wire.Failed, true) },
		"replay":  func(x *Txn) { x.ServerReported(wire.InTx) },
		"lose":    func(x *Txn) { x.Lose(nil) },
		"vanish":  func(x *Txn) { x.Lose(lostErr) },
		"move":    (*Txn).StartMove,
		"arrive":  (*Txn).Arrive,
		"give-up": (*Txn).DeferAgain,
		"fail":    (*Txn).Fail,
		"end":     (*Txn).End,
	}
	for script, want := range map[string]string{ // the client's status, the server's, and the place
		"":                             "I I",
		"error":                        "I I",
		"fail lose":                    "I I",
		"open":                         "T T",
		"open failed":                  "E E",
		"open failed open":             "T T",
		"open failed idle":             "I I",
		"defer":                        "T I deferred",
		"defer idle":                   "T I deferred",
		"defer error":                  "E I deferred",
		"defer lose fail":              "E I deferred",
		"defer move":                   "T I",
		"defer error move replay":      "E T",
		"defer error move give-up":     "E I deferred",
		"defer move replay arrive":     "T T",
		"defer move arrive idle":       "I I",
		"open move lose":               "E I lost",
		"open lose":                    "E I lost",
		"open vanish":                  "T I lost",
		"open vanish fail arrive fail": "E E",
		"open vanish end":              "I I",
	} {
		var x Txn
		for name := range strings.FieldsSeq(script) {
			events[name](&x)
		}
		got := fmt.Sprintf("%c %c", x.Status(), x.ServerStatus())
		if x.IsDeferred() {
			got += " deferred"
		} else if x.IsLost() {
			got += " lost"
		}
		if got != want || !x.IsOpen() && x != (Txn{}) {
			t.Errorf("%s: %s (%+v), want %s", script, got, x, want)
		}
	}
}

func TestEndKeepsOnlyDDL(t *testing.T) {
	var x Txn
	x.FinishBatch(wire.InTx, false)
	class := &route.Class{Schema: true, Local: true, Constants: true, Temporary: true}
	x.RecordDDL(class)
	x.RecordEffects(class)
	x.RecordUnexecutedPortals(class, true)
	x.SetPolicy(&placement.Policy{Level: placement.LevelStrong}, eventualPolicy)
	x.Abort(&wire.Error{})
	if x.End(); !x.MayHave(DDL) {
		t.Error("the DDL is forgotten")
	}
	if x.ForgetDDL(); x != (Txn{}) {
		t.Errorf("%+v is left", x)
	}
}

func TestSavepointsWithoutServer(t *testing.T) {
	var x Txn
	x.Defer(Modes{}, eventualPolicy, false)
	for _, step := range [][2]string{
		{"savepoint a", "SAVEPOINT"},
		{"savepoint b", "SAVEPOINT"},
		{"savepoint a", "SAVEPOINT"},
		{"release a", "RELEASE"},
		{"rollback to c", ""},
		{"error"},
		{"savepoint c", ""},
		{"release a", ""},
		{"rollback to a", "ROLLBACK"},
		{"rollback to b", ""},
		{"release a", "RELEASE"},
		{"release a", ""},
	} {
		if step[0] == "error" {
			x.Fail()
		} else if got := x.ExecuteSavepoint(classify(step[0])); got != step[1] {
			t.Errorf("%s: %q, want %q", step[0], got, step[1])
		}
	}
}

type fakeRewrites struct {
	byKey  map[uint16]lsn.LSN
	last   lsn.LSN
	opaque uint16
}

func (w fakeRewrites) LastRewriteOrDrop() lsn.LSN       { return 1000 }
func (w fakeRewrites) LastRewrite() lsn.LSN             { return w.last }
func (w fakeRewrites) LastRewriteOf(key uint16) lsn.LSN { return w.byKey[key] }
func (w fakeRewrites) MayReadAnyTable(key uint16) bool  { return key == w.opaque }

func TestFindConflict(t *testing.T) {
	table := func(key int) *route.Footprint {
		return &route.Footprint{Keys: [23]uint16{uint16(key)}, Count: 1, Known: true}
	}
	var x Txn
	x.Defer(Modes{}, eventualPolicy, false)
	expect := func(what string, w fakeRewrites, want Conflict) {
		if got := x.FindConflict(w); got != want {
			t.Errorf("%s: %d, want %d", what, got, want)
		}
	}
	x.Record().RecordRead(&route.Footprint{Known: true}, 5)
	expect("no table read", fakeRewrites{last: 50}, NoConflict)
	x.Record().RecordRead(table(1), 10)
	x.Record().RecordRead(table(2), 20)
	x.Record().RecordRead(table(1), 30)
	expect("before the read", fakeRewrites{byKey: map[uint16]lsn.LSN{1: 10, 2: 15}, last: 15}, NoConflict)
	expect("between two reads", fakeRewrites{byKey: map[uint16]lsn.LSN{1: 25}, last: 25}, CertainConflict)
	expect("another table", fakeRewrites{byKey: map[uint16]lsn.LSN{3: 50}, last: 50}, NoConflict)
	expect("another table, and a view that may read it", fakeRewrites{last: 50, opaque: 2}, PossibleConflict)
	for key := range maxTables {
		x.Record().RecordRead(table(100+key), 40)
	}
	expect("too many tables", fakeRewrites{last: 50}, PossibleConflict)
	expect("too many tables, read later", fakeRewrites{last: 35}, NoConflict)
}
