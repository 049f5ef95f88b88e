package main

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestComparison(t *testing.T) {
	jobs, _ := planJobs(options{Compare: true}, regexp.MustCompile("^leader-host-gone$"), 4)
	var results []result
	for i, s := range []time.Duration{1, 10, 6, 20, 8, 10, 9, 9} {
		results = append(results, result{Job: jobs[i], Writable: s * time.Second})
		if jobs[i].System == systemPatroni {
			results[i].Streaming = 5 * time.Second
		}
	}
	results[7].LabError = "the cluster did not start"
	var out strings.Builder
	writeComparison(&out, results)
	for _, want := range []string{
		// The median of the ratios is 0.3. The ratio of the medians would be 0.6.
		"| `leader-host-gone` | 6.0 s (1.0 to 8.0) | 10.0 s (10.0 to 20.0) | 0.30 (0.10 to 0.80) | 3 |",
		"| `leader-host-gone` | never (never to never) | 5.0 s (5.0 to 5.0) | never (never to never) | 3 |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("missing %s in:\n%s", want, &out)
		}
	}
}
