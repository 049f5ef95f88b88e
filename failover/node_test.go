package failover

import (
	"slices"
	"testing"
)

func TestSyncRule(t *testing.T) {
	for _, c := range []struct {
		text    string
		any     bool
		count   int
		names   []string
		without string // the rule after b has replaced the former leader a
	}{
		{"b", false, 1, []string{"b"}, `FIRST 1 ("a")`},
		{"b, C", false, 1, []string{"b", "c"}, `FIRST 1 ("a", "c")`},
		{"2 (b, c)", false, 2, []string{"b", "c"}, `FIRST 2 ("a", "c")`},
		{"FIRST 2 (b, c, d)", false, 2, []string{"b", "c", "d"}, `FIRST 2 ("a", "c", "d")`},
		{`any 1 ("B", "x ""y"", (z)")`, true, 1, []string{"b", `x "y", (z)`}, `ANY 1 ("a", "x ""y"", (z)")`},
		{"ANY 2 (a, b, c)", true, 2, []string{"a", "b", "c"}, `ANY 2 ("a", "c")`},
		{"ANY 1 (*)", true, 1, []string{"*"}, "ANY 1 (*)"},
		{"*", false, 1, []string{"*"}, "FIRST 1 (*)"},
	} {
		r, ok := parseSyncStandbyNames(c.text)
		if !ok || r.any != c.any || r.count != c.count || !slices.Equal(r.names, c.names) {
			t.Errorf("%s is read as %+v, %v", c.text, r, ok)
		}
		if got := r.formatForNewLeader("B", "A"); got != c.without {
			t.Errorf("%s without b is %s, want %s", c.text, got, c.without)
		}
		if again, ok := parseSyncStandbyNames(c.without); !ok || again.any != r.any {
			t.Errorf("%s is read as %+v", c.without, again)
		}
	}
	for _, none := range []string{"", "  ", "ANY x (a)", "ANY 0 (a)", "()", "2 ()"} {
		if r, ok := parseSyncStandbyNames(none); ok {
			t.Errorf("%q is read as %+v", none, r)
		}
	}
}
