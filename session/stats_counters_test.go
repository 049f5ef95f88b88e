package session

import (
	"strings"
	"testing"
)

func TestCounters(t *testing.T) {
	s := &Server{}
	s.counters.LoginsRefused.Add(3)
	seen := make(map[string]uint64)
	s.Counters(func(name, help string, value uint64) {
		if _, twice := seen[name]; twice || !strings.HasSuffix(name, "_total") || !strings.HasSuffix(help, ".") {
			t.Errorf("%q, %q", name, help)
		}
		seen[name] = value
	})
	if seen["logins_refused_total"] != 3 || seen["logins_delayed_total"] != 0 {
		t.Error(seen)
	}
}
