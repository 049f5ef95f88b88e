package proxy

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParseMetric(t *testing.T) {
	got, err := parseMetric(`# HELP lsnproxy_reads_total Statements.
lsnproxy_reads_total{reason="x",role="leader"} 3
lsnproxy_reads_total{reason="y, {z}",role="follower"} 1.5e+06
lsnproxy_writes_total{role="leader"} 7
`, "lsnproxy_reads_total")
	want := []Sample{
		{map[string]string{"reason": "x", "role": "leader"}, 3},
		{map[string]string{"reason": "y, {z}", "role": "follower"}, 1_500_000},
	}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Error(diff, err)
	}
	if _, err := parseMetric("m{} x", "m"); err == nil {
		t.Error("x was accepted as a number")
	}
}

func TestCheckMode(t *testing.T) {
	for _, test := range []struct {
		level                 string
		okAlone, okWithOthers bool
	}{
		{"auto, from known commits because this proxy is alone", true, false},
		{"auto, from a new sample of the leader", false, true},
		{"auto", false, false},
		{"session", true, true},
	} {
		if err := checkMode(test.level, true); (err == nil) != test.okAlone {
			t.Errorf("%s, one proxy: %v", test.level, err)
		}
		if err := checkMode(test.level, false); (err == nil) != test.okWithOthers {
			t.Errorf("%s, several proxies: %v", test.level, err)
		}
	}
}
