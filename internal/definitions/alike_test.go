package definitions

import (
	"slices"
	"strconv"
	"testing"

	"github.com/lsnproxy/lsnproxy/route"
)

func TestCatalogsThatAreAlike(t *testing.T) {
	load := func(rows [][]string, want route.Kind) *route.Catalog {
		t.Helper()
		c, err := catalogOf(rows, digestOf(rows))
		if err != nil {
			t.Fatal(err)
		}
		if got := route.Classify([]byte("select from t"), true, c).Kind; got != want {
			t.Errorf("by %q it is a %v, want %v", rows, got, want)
		}
		return c
	}
	rows := [][]string{{"relation", "t", "", "n", ""}, {"relation", "u", "", "", ""}}
	first := load(rows, route.Read)
	shared := recall(digestOf(rows))
	load([][]string{{"relation", "t", "n", "", ""}, rows[1]}, route.Write) // the same letters in other columns
	slices.Reverse(rows)
	if again := load(rows, route.Read); again == first || again.Builtin() == first.Builtin() {
		t.Error("two loads cannot be told apart")
	}
	if shared == nil || recall(digestOf(rows)) != shared {
		t.Error("it was worked out twice")
	}
	for i := range maxRecent {
		load([][]string{{"relation", strconv.Itoa(i), "", "", ""}}, route.Write)
	}
	if recall(digestOf(rows)) != nil {
		t.Errorf("it is kept behind %d others", maxRecent)
	}
}
