package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Result is the result of Run.
type Result struct {
	Verdict
	Seed          uint64
	Elapsed       time.Duration
	Sessions      int               // sessions started; more than Options.Sessions if some ended early
	Errors        map[string]int    // failed statements and lost connections, by SQLSTATE or by a word for the error
	ErrorExamples map[string]string // the first message for each key of Errors
	Nodes         map[string]int    // number of sampled reads that each node served
	Events        []Event           // all events; those of each session are in order
	EndReasons    map[int]string    // why each session that ended early did so, usually a key of Errors
}

// countByProtocol counts the events by protocol and kind.
func (r *Result) countByProtocol() map[Protocol]map[Kind]int {
	counts := make(map[Protocol]map[Kind]int)
	for _, e := range r.Events {
		if counts[e.Protocol] == nil {
			counts[e.Protocol] = make(map[Kind]int)
		}
		counts[e.Protocol][e.Kind]++
	}
	return counts
}

// String returns a multi-line summary: operation counts by protocol, faults, errors with their
// first message, nodes, and the first violations in full.
func (r *Result) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d sessions, %d writes and %d reads in %v\n",
		r.Seed, r.Sessions, r.Writes, r.Reads, r.Elapsed.Round(time.Millisecond))
	for p, kinds := range sortedByKey(r.countByProtocol()) {
		fmt.Fprintf(&b, "  %-12s", p)
		for k, n := range sortedByKey(kinds) {
			fmt.Fprintf(&b, " %s %d", k, n)
		}
		b.WriteByte('\n')
	}
	for f := range faultCount {
		fmt.Fprintf(&b, "%s %d\n", f, r.Faults[f])
	}
	for code, n := range sortedByKey(r.Errors) {
		fmt.Fprintf(&b, "error %s: %d, first %s\n", code, n, r.ErrorExamples[code])
	}
	for node, n := range sortedByKey(r.Nodes) {
		fmt.Fprintf(&b, "node %s: %d sampled reads\n", node, n)
	}
	for _, v := range r.Violations {
		fmt.Fprintf(&b, "%v\n", v)
	}
	return b.String()
}

// sortedByKey iterates over m in key order.
func sortedByKey[K interface{ ~uint8 | ~string }, V any](m map[K]V) func(yield func(K, V) bool) {
	return func(yield func(K, V) bool) {
		for _, k := range slices.Sorted(maps.Keys(m)) {
			if !yield(k, m[k]) {
				return
			}
		}
	}
}
