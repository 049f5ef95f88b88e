package main

import (
	"slices"
	"testing"
)

// TestVerdicts checks that a feature keeps the worst verdict of any copy, and fails if a copy did
// not report it.
func TestVerdicts(t *testing.T) {
	direct := parseVerdicts("connect ok 15\n  a line of its own\ncopy none not offered\nerror ok 22012\n")
	want := []verdict{{"connect", statusOK, "15"}, {"copy", statusUnsupported, "not offered"}, {"error", statusOK, "22012"}}
	if !slices.Equal(direct, want) {
		t.Fatalf("parsed %v, want %v", direct, want)
	}
	r := result{verdicts: direct, version: "1"}
	r.addVerdict(verdict{"connect", statusFailed, "refused"}, endpoint{})
	r.addVerdict(verdict{"connect", statusOK, "15"}, endpoint{})
	r.failMissingFeatures([][]verdict{{{"connect", statusOK, ""}, {"copy", statusUnsupported, ""}}}, endpoint{})
	for feature, cell := range map[string]string{"connect": "FAIL", "copy": "-", "error": "FAIL", "cancel": "-"} {
		if r.formatStatus(feature) != cell {
			t.Errorf("%s: %s, want %s", feature, r.formatStatus(feature), cell)
		}
	}
	if n := countFailures([]result{r, {version: "says nothing"}, {}}); n != 3 {
		t.Errorf("%d failures, want 3", n)
	}
}
