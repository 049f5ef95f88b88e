package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestReport(t *testing.T) {
	reads := readCounts{onFollowers: 90, afterWrite: 50, recentlyWritten: map[string]int{"a": 8}, unexplained: map[string]int{"b": 2}}
	proxied := &result{leaderCPU: 50 * time.Millisecond, reads: reads}
	b := &browser{checks: &proxied.checks}
	b.expect("found", response{status: 200, body: "a b"}, 200, "b")
	b.expect("found", response{status: 200, body: "a"}, 200, "b")
	b.expect("found", response{status: 404, body: "b"}, 200, "b")
	r := report{
		options: options{proxies: []int{3}, lags: []time.Duration{20 * time.Millisecond}},
		results: []applicationResult{{
			title:   "Shop",
			direct:  []*result{{leaderCPU: 100 * time.Millisecond, reads: reads}, {leaderCPU: 300 * time.Millisecond}},
			proxied: []*result{proxied},
		}},
	}
	text := r.markdown()
	for _, line := range []string{
		"| application | direct | 3 proxies, 20 ms |", "| Shop | 0 of 0 | 2 of 3 |", "| Shop | 100 | 90.0% (8.0%) |", "| Shop | 200 | 75% |",
	} {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("no line %s in\n%s", line, text)
		}
	}
	if n := r.countFailures(); n != 2 {
		t.Errorf("%d failures, want 2", n)
	}
}

func TestCheckReadCount(t *testing.T) {
	first := &result{reads: readCounts{unexplained: map[string]int{"a": 100}}}
	for reads, ok := range map[int]bool{0: false, 60: false, 90: true, 110: true, 150: false} {
		if err := checkReadCount(&result{reads: readCounts{onFollowers: reads}}, first); (err == nil) != ok {
			t.Errorf("%d reads: %v", reads, err)
		}
	}
}

func TestReplaceResults(t *testing.T) {
	const section = "## Results\n\nnew\n"
	for before, want := range map[string]string{
		"":                                    section,
		"# A\n":                               "# A\n\n" + section,
		"## Results\n\nold\n":                 section,
		"# A\n\n## Results\n\nold\n\n## B\nb": "# A\n\n" + section + "\n## B\nb",
	} {
		path := filepath.Join(t.TempDir(), "page.md")
		pgtest.Must(t, os.WriteFile(path, []byte(before), 0o644))
		pgtest.Must(t, replaceResults(path, section))
		if got, err := os.ReadFile(path); string(got) != want || err != nil {
			t.Errorf("%q became %q, want %q; error %v", before, got, want, err)
		}
	}
}
