package route

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"
)

// testParts checks that a partial catalog, extended on demand, gives every statement of the scripts
// the same class as the whole catalog.
func testParts(t *testing.T, conn *pgconn.PgConn) {
	whole, err := NewCatalog(mustQuery(t, conn, CatalogQuery))
	if err != nil {
		t.Fatal(err)
	}
	rows, asked := mustQuery(t, conn, FunctionsQuery), make(map[string]struct{})
	tables := NewTables(mustQuery(t, conn, TablesQuery))
	ask := func(names []string) *Catalog {
		for {
			for _, name := range names {
				asked[name] = struct{}{}
			}
			rows = append(rows, mustQuery(t, conn, RelationsQuery(names))...)
			var c *Catalog
			if c, names, err = NewPart(rows, asked, tables); err != nil {
				t.Fatal(err)
			}
			if len(names) == 0 {
				return c
			}
		}
	}
	part := ask([]string{"pg_class"})
	if !part.Has("pg_class") || part.Has("pg_type") {
		t.Fatal("the partial catalog does not have exactly the requested relations")
	}
	first, rounds := part, 0
	for _, file := range scriptFiles(t) {
		examples := readScript(t, file)
		stored, conforming := scriptOptions(t, examples)
		if stored == nil {
			continue
		}
		for _, e := range examples {
			if got := Classify([]byte(e.sql), conforming, first); got.Kind == Read && got != Classify([]byte(e.sql), conforming, whole) {
				t.Errorf("%s: %s is taken for a read of ordinary tables", file, e.sql)
			}
			got := Classify([]byte(e.sql), conforming, part)
			for ; got.Unseen != ""; rounds++ {
				part = ask(slices.Collect(got.UnseenNames()))
				got = Classify([]byte(e.sql), conforming, part)
			}
			if diff := cmp.Diff(Classify([]byte(e.sql), conforming, whole), got); diff != "" {
				t.Errorf("%s: %s (-whole +part):\n%s", file, e.sql, diff)
			}
		}
	}
	if rounds < 10 {
		t.Errorf("relations were fetched only %d times", rounds)
	}
}

// TestManyUnseen checks that a statement with more relations than fit in Class.Unseen reports the
// rest after the first ones are loaded.
func TestManyUnseen(t *testing.T) {
	sql := "SELECT 1 FROM t0"
	for i := range 1000 {
		sql += fmt.Sprintf(", t%d", i+1)
	}
	asked := make(map[string]struct{})
	for rounds := 1; ; rounds++ {
		c, more, err := NewPart(nil, asked, Tables{})
		if err != nil || more != nil {
			t.Fatal(more, err)
		}
		class := Classify([]byte(sql), true, c)
		if class.Unseen == "" {
			if len(asked) != 1001 || rounds < 2 {
				t.Errorf("%d names in %d rounds", len(asked), rounds)
			}
			return
		}
		for name := range class.UnseenNames() {
			asked[name] = struct{}{}
		}
	}
}
