package main

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

func at(seconds float64) time.Time {
	return time.Unix(1000, 0).Add(time.Duration(seconds * float64(time.Second)))
}

// probes returns one readiness probe of host 2 for each second in a range.
func probes(from, to float64, outcome string) (ops []op) {
	for t := from; t <= to; t++ {
		ops = append(ops, op{kind: readinessProbe, host: 2, ended: at(t), outcome: outcome})
	}
	return ops
}

// TestCheck adds operations to a correct history of a failover from host 1 to host 2 at second 5.
// Each violation must be reported alone, and each similar but allowed case must not be.
func TestCheck(t *testing.T) {
	correct := []op{
		{kind: directWrite, host: 1, ended: at(1), timeline: 1},
		{kind: sessionWrite, host: 1, ended: at(1), timeline: 1, row: "a/1"},
		{kind: ownRead, host: 1, ended: at(1.1), row: "a/1", value: 1},
		{kind: monotonicRead, host: 2, ended: at(2), connection: 1, value: 7},
		{kind: directWrite, host: 2, ended: at(5), timeline: 2},
		{kind: newSessionWrite, host: 2, ended: at(6), timeline: 2, row: "b/1"},
	}
	lostWrite := op{kind: sessionWrite, host: 1, ended: at(2), timeline: 1, row: "a/2"}
	laterWrite := op{kind: sessionWrite, host: 1, ended: at(8), timeline: 2, row: "a/3"}
	for _, c := range []struct {
		name  string
		ops   []op
		rows  map[string]int
		async bool
		want  string
	}{
		{name: "correct"},
		{name: "lost", ops: []op{lostWrite}, want: "acknowledged writes lost: 1"},
		{name: "lost with async", ops: []op{lostWrite}, async: true},
		{name: "loss not reported", ops: []op{lostWrite, laterWrite}, rows: map[string]int{"a/3": 1}, async: true, want: "lost writes not reported to the session: 1"},
		{name: "loss reported", ops: []op{lostWrite, {kind: ownRead, host: 1, ended: at(7), outcome: "LS001"}, laterWrite}, rows: map[string]int{"a/3": 1}, async: true},
		{name: "twice", rows: map[string]int{"a/1": 2}, want: "writes applied twice: 1"},
		{name: "failed but present", ops: []op{{kind: sessionWrite, row: "c/1", outcome: "08006"}}, rows: map[string]int{"c/1": 1}, want: "writes reported as failed but present: 1"},
		{name: "failed and absent", ops: []op{{kind: sessionWrite, row: "c/1", outcome: "08006"}}},
		{name: "outcome unknown", ops: []op{{kind: sessionWrite, row: "c/1", outcome: "08007"}, {kind: sessionWrite, row: "c/2", outcome: timedOut}}, rows: map[string]int{"c/1": 1, "c/2": 1}},

		{name: "own write missed", ops: []op{{kind: ownRead, row: "a/1"}}, want: "stale reads: 1"},
		{name: "token ignored", ops: []op{{kind: tokenRead, row: "a/1"}}, want: "stale reads: 1"},
		{name: "strong read misses", ops: []op{{kind: strongRead, row: "a/1"}}, want: "stale reads: 1"},
		{name: "strong read of a lost row", ops: []op{lostWrite, {kind: strongRead, row: "a/2"}}, async: true},
		{name: "token of a lost row accepted", ops: []op{lostWrite, {kind: tokenRead, row: "a/2"}}, async: true, want: "stale reads: 1"},
		{name: "backward", ops: []op{{kind: monotonicRead, host: 2, ended: at(3), connection: 1, value: 6}}, want: "stale reads: 1"},
		{name: "backward on a new connection", ops: []op{{kind: monotonicRead, host: 2, ended: at(3), connection: 2, value: 6}}},

		{name: "direct write before the promotion", ops: []op{{kind: directWrite, host: 1, ended: at(4.9), timeline: 1}}},
		{name: "direct write refused", ops: []op{{kind: directWrite, host: 1, ended: at(6), outcome: "25006"}}},
		{name: "direct write ends after the promotion", ops: []op{{kind: directWrite, host: 1, began: at(3), ended: at(5.1), timeline: 1}}, want: "direct writes to a replaced leader: 1"},
		{name: "old leader promoted again", ops: []op{{kind: directWrite, host: 1, ended: at(9), timeline: 3}}},
		{name: "two leaders on a timeline", ops: []op{{kind: directWrite, host: 3, ended: at(9), timeline: 2}}, want: "timelines with two leaders: 1"},
		{name: "delayed response", ops: []op{{kind: newSessionWrite, began: at(3), ended: at(9), timeline: 1, row: "c/1"}}, rows: map[string]int{"c/1": 1}},
		{name: "proxy writes to the old leader", ops: []op{{kind: newSessionWrite, began: at(8), ended: at(9), timeline: 1, row: "c/1"}}, rows: map[string]int{"c/1": 1}, want: "proxied writes to a replaced leader: 1"},

		{name: "ready while blocked", ops: probes(7, 18, succeeded), want: "writes blocked for 11.0 s while /readyz?write returned 200"},
		{name: "ready with a write", ops: probes(0.5, 15, succeeded)},
		{name: "not ready while blocked", ops: slices.Concat(probes(7, 12, succeeded), probes(13, 30, noResponse), probes(31, 36, succeeded))},
	} {
		ops := slices.Concat(correct, c.ops)
		for i := range ops {
			if ops[i].outcome == "" {
				ops[i].outcome = succeeded
			}
		}
		slices.SortStableFunc(ops, func(a, b op) int { return a.ended.Compare(b.ended) })
		rows := map[string]int{"a/1": 1, "b/1": 1}
		maps.Copy(rows, c.rows)
		if got := strings.Join(check(ops, rows).problems(!c.async), "; "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
	if len(check(nil, nil).problems(true)) == 0 {
		t.Error("an empty history passes")
	}
}

func TestLongestPause(t *testing.T) {
	ops := []op{
		{kind: sessionWrite, host: 1, ended: at(1), outcome: succeeded},
		{kind: sessionWrite, host: 1, ended: at(4), outcome: timedOut},
		{kind: sessionWrite, host: 2, ended: at(5), outcome: succeeded},
		{kind: monotonicRead, host: 1, ended: at(6), outcome: succeeded},
		{kind: sessionWrite, host: 1, ended: at(8), outcome: succeeded},
	}
	for _, c := range []struct{ from, to, want float64 }{{0, 9, 7}, {3, 9, 5}, {0, 20, 12}, {2, 5, 3}} {
		if got := longestPause(ops, 1, at(c.from), at(c.to), sessionWrite); got.Seconds() != c.want {
			t.Errorf("from %v to %v: got %v, want %v s", c.from, c.to, got, c.want)
		}
	}
}
