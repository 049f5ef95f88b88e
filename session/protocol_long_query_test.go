package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLongStatements checks that a statement over 4 MB pins its session only if it creates session
// state, that the session keeps that state, and that another client does not see it.
func TestLongStatements(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startSingleConnProxy(t)
	long := "select length('" + strings.Repeat("we set a load "+strings.Repeat("x", 1009)+" ", 5<<10) + "')"
	half := long[:3<<20] + "')"
	for name, c := range map[string]struct {
		turns         []turn
		pinned, check string
	}{
		"query":             {turns: []turn{query(long)}},
		"unnamed statement": {turns: []turn{extended(long)}},
		"named statement":   {turns: []turn{messageTurn(parse("l", long), sync), messageTurn(bind("", "l"), execute("", 0), sync)}},
		"after DDL": {turns: []turn{
			query("begin"), query("create table long_t (i int); drop table long_t"), query(half), query(half + " + 1"), query(long), query("commit"),
		}},
		"settings": {
			turns: []turn{query(long + "; set long.a = 'x'; set work_mem = '7MB'")},
			check: "select current_setting('long.a', true) = 'x' and current_setting('work_mem') = '7MB'",
		},
		"temporary table": {
			turns: []turn{query("create temp table long_temp (); " + long)}, pinned: "temporary object",
			check: "select to_regclass('long_temp') is not null",
		},
		"library": {turns: []turn{query(long + "; load 'auto_explain'")}, pinned: "library"},
	} {
		t.Run(name, func(t *testing.T) {
			one, two := p.dialRaw(t, nil), p.dialRaw(t, nil)
			if lines := strings.Join(one.runConversation(c.turns), "; "); strings.Contains(lines, "Error") {
				t.Fatal(lines)
			}
			eventuallyWithin(t, 10*time.Second, "the session is pinned by "+c.pinned, func() bool { return one.showVariable("pinned") == c.pinned })
			if c.check != "" && !slices.Contains(one.exchange(query(c.check)), "DataRow t") {
				t.Error("the session has lost its state")
			}
			if c.pinned != "" {
				one.exchange(query("discard all"))
			}
			if got := two.exchange(query("select txid_current() > 0")); !slices.Contains(got, "DataRow t") {
				t.Errorf("another client cannot use the leader: %q", got)
			}
			if c.check != "" && slices.Contains(two.exchange(query(c.check+" and txid_current() > 0")), "DataRow t") {
				t.Error("another client finds the state")
			}
		})
	}
}
