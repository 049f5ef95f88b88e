package definitions

import (
	"slices"
	"strconv"
	"testing"

	"github.com/lsnproxy/lsnproxy/route"
)

func TestEqualCatalogsAreShared(t *testing.T) {
	load := func(rows [][]string, want route.Kind) *route.Catalog {
		t.Helper()
		c, err := buildCatalog(rows, hashRows(rows))
		if err != nil {
			t.Fatal(err)
		}
		if got := route.Classify([]byte("select from t"), true, c).Kind; got != want {
			t.Errorf("with rows %q the kind is %v, want %v", rows, got, want)
		}
		return c
	}
	rows := [][]string{{"relation", "t", "", "n", ""}, {"relation", "u", "", "", ""}}
	first := load(rows, route.Read)
	shared := findCachedCatalog(hashRows(rows))
	load([][]string{{"relation", "t", "n", "", ""}, rows[1]}, route.Write) // the same values in different columns
	slices.Reverse(rows)
	if again := load(rows, route.Read); again == first || again.Builtin() == first.Builtin() {
		t.Error("two loads returned the same pointer")
	}
	if shared == nil || findCachedCatalog(hashRows(rows)) != shared {
		t.Error("the catalog was built twice")
	}
	for i := range maxCachedCatalogs {
		load([][]string{{"relation", strconv.Itoa(i), "", "", ""}}, route.Write)
	}
	if findCachedCatalog(hashRows(rows)) != nil {
		t.Errorf("the catalog is still cached after %d others", maxCachedCatalogs)
	}
}
