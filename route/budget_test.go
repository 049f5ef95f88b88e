package route

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func repeatNumbered(n int, format string) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func TestUnionOfRandomLists(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	list := func() (names []string) {
		for _, name := range []string{"?", "a", "a.b", "a.bc", "all", "b", "role"} {
			if rng.IntN(2) == 0 {
				names = append(names, name)
			}
		}
		return names
	}
	for range 2000 {
		a, b := list(), list()
		want := strings.Join(slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b)))), " ")
		if got := Union(strings.Join(a, " "), strings.Join(b, " ")); got != want {
			t.Fatalf("%q and %q: %q", a, b, got)
		}
	}
}

func TestHasSetting(t *testing.T) {
	names := []string{"?", "a", "a.b", "all", "lsnproxy.wait", "lsnproxy.waits", "z"}
	for subset := range 1 << len(names) {
		list := ""
		for i, name := range names {
			if subset>>i&1 == 1 {
				list = Union(list, name)
			}
		}
		for i, name := range names {
			if got := HasSetting(list, name); got != (subset>>i&1 == 1) {
				t.Fatalf("%q in %q: %v", name, list, got)
			}
		}
	}
}

// TestLargeTexts checks that the memory which a large text allocates, and with it the time for
// copying, is bounded, and that the text's session state is still kept.
func TestLargeTexts(t *testing.T) {
	pgtest.Long(t)
	c := scriptCatalog(t)
	for name, text := range map[string]struct {
		sql string
		pin Pin
	}{
		"few settings":      {repeatNumbered(100, "SET a.k%d = 1;"), PinNone},
		"many statements":   {"SET a.b = 1;" + repeatNumbered(100_000, "INSERT INTO t VALUES (%d);"), PinNone},
		"large literal":     {"DO $$ BEGIN PERFORM '" + strings.Repeat("(", 2<<20) + "'; END $$", PinNone},
		"settings":          {repeatNumbered(1000, "SET a.k%d = 1;"), PinSetting},
		"settings in DO":    {"DO $$ BEGIN " + repeatNumbered(1000, "SET a.k%d = 1;") + " END $$", PinSetting},
		"more settings":     {repeatNumbered(100_000, "SET a.k%d = 1;"), PinUnread},
		"calls":             {"SELECT " + repeatNumbered(50_000, "set_config('a.k%d', '', false),"), PinUnread},
		"local calls":       {"SELECT " + repeatNumbered(50_000, "set_config('a.k%d', '', true),"), PinUnread},
		"reads":             {"SELECT " + repeatNumbered(50_000, "current_setting('a.k%d'),"), PinUnread},
		"variables":         {repeatNumbered(50_000, "SET lsnproxy.wait = %d;"), PinUnread},
		"long DO":           {"DO $$" + strings.Repeat("(", 30<<20) + "$$", PinUnread},
		"tokens":            {"DO $$" + strings.Repeat("(", 3<<20) + "$$", PinUnread},
		"many DO":           {strings.Repeat("DO $$"+strings.Repeat("(", 1000)+"$$;", 3000), PinUnread},
		"empty DO":          {strings.Repeat("do'';", 800_000), PinUnread},
		"unterminated":      {"DO $$" + strings.Repeat("/* ", 1<<20) + "$$", PinUnread},
		"dotted name":       {"DO $$ BEGIN SET " + strings.Repeat("a.", 200_000) + "a = 1; END $$", PinSetting},
		"nested set_config": {"DO $$" + strings.Repeat("set_config(", 200_000) + "$$", PinUnread},
	} {
		sql := []byte(text.sql)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		class := Classify(sql, true, c)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; class.Pin != text.pin || allocated > 100<<20 || class.textLen() > 2*MaxSettingsLen {
			t.Errorf("%s: pin %q, want %q; allocated %d MB; %d bytes of names", name, class.Pin, text.pin, allocated>>20, class.textLen())
		}
	}
}

// TestFunctionChains checks that an effect passes through any number of functions, with work that is
// linear in their number.
func TestFunctionChains(t *testing.T) {
	const n = 4000
	for name, source := range map[string]func(i int) string{
		"chain":         func(i int) string { return fmt.Sprintf("SELECT f%d()", i+1) },
		"cycle":         func(i int) string { return fmt.Sprintf("SELECT f%d(), f0()", i+1) },
		"both ways":     func(i int) string { return fmt.Sprintf("SELECT f%d(), f%d()", i-1, i+1) },
		"with settings": func(i int) string { return fmt.Sprintf("SELECT f%d(), current_setting('a.k%d')", i+1, i) },
	} {
		rows := [][]string{{"function", fmt.Sprint("f", n), "s", "q", "LISTEN a"}, {"function", "other", "s", "q", "SELECT 1"}}
		for i := range n {
			rows = append(rows, []string{"function", fmt.Sprint("f", i), "s", "q", source(i)})
		}
		slices.Reverse(rows[:3])
		b, err := newCatalogBuilder(rows, nil, maxCatalogNames)
		if err != nil {
			t.Fatal(err)
		}
		c := b.build()
		if got := Classify([]byte("SELECT f0()"), true, c); got.Pin != PinListen || b.rules.runs > 4*n {
			t.Errorf("%s: %d runs, %+v", name, b.rules.runs, got)
		}
		if got := Classify([]byte("SELECT other()"), true, c); got.Kind != Read {
			t.Errorf("%s: %+v", name, got)
		}
		if name == "with settings" && len(c.CustomSettings()) != n {
			t.Errorf("%d custom settings", len(c.CustomSettings()))
		}
	}
}

// TestLongCycle has a cycle in which effects advance by one function at a time. A view of another tenant
// is part of it through the names of a column and of the view itself.
func TestLongCycle(t *testing.T) {
	const n = 50 * maxRuleRuns
	for name, own := range map[string]string{"pin": "", "settings": ", current_setting('a.k%[3]d')"} {
		rows := [][]string{
			{"function", "f0", "s", "q17", "LISTEN a; SELECT f1()"},
			{"function", "id", "s", "q17", "SELECT " + repeatNumbered(n, "f%d(),")},
			{"relation", "orders", "", "", ""},
			{"relation", "recent", "", "", ""},
			{"view", "recent", "", "", "SELECT id FROM orders"},
		}
		for i := 1; i <= n; i++ {
			rows = append(rows, []string{"function", fmt.Sprint("f", i), "s", "q17", fmt.Sprintf("SELECT f%[1]d(), f%[2]d() AS recent /* %[3]d */"+own, i-1, i+1, i)})
		}
		b, err := newCatalogBuilder(rows, nil, maxCatalogNames)
		if err != nil {
			t.Fatal(err)
		}
		c := b.build()
		if got := Classify(fmt.Appendf(nil, "SELECT f%d()", n), true, c); got.Pin != PinListen || b.rules.runs > 2*maxRuleRuns*n {
			t.Errorf("%s: %d runs, %+v", name, b.rules.runs, got)
		}
		if got := Classify([]byte("TABLE recent"), true, c); got.Kind != Read || got.Pin != PinNone {
			t.Errorf("%s: the other tenant's view: %+v", name, got)
		}
	}
}
