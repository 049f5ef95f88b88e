package definitions

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/route"
)

// fakeServer answers catalog queries from fixed rows, and records the queries that it receives.
type fakeServer struct {
	relations map[string][][]string
	functions [][]string

	refuses bool
	asked   []string
}

func (f *fakeServer) query(sql string) (rows [][]string, err error) {
	switch sql {
	case systemViewsVersionQuery, route.SystemViewsQuery:
		return nil, nil
	case route.RestQuery:
		f.asked = append(f.asked, "everything")
		return f.functions, nil
	case route.FunctionsQuery:
		f.asked = append(f.asked, "functions")
		return f.functions, nil
	}
	if sql == route.TablesQuery {
		return [][]string{{"ordinary\nhidden", "seen\nhidden"}}, nil
	}
	if f.refuses {
		return nil, &pgconn.PgError{Code: "22021"}
	}
	var names []string
	for name, r := range f.relations {
		if strings.Contains(sql, "'"+name+"'") {
			names, rows = append(names, name), append(rows, r...)
		}
	}
	slices.Sort(names)
	f.asked = append(f.asked, strings.Join(names, " "))
	return rows, nil
}

// expectQueries checks the queries that the server has received since the last call.
func (f *fakeServer) expectQueries(t *testing.T, want ...string) {
	t.Helper()
	if !slices.Equal(f.asked, want) {
		t.Errorf("asked for %q, want %q", f.asked, want)
	}
	f.asked = nil
}

// A new table costs one query, and a view further queries for the relations that it reads.
// Relations that are already loaded are not fetched again.
func TestRelationsByName(t *testing.T) {
	f := &fakeServer{relations: map[string][][]string{
		"plain":  {{"relation", "plain", "", "", ""}},
		"late":   {{"relation", "late", "", "", ""}},
		"seen":   {{"relation", "seen", "", "", ""}, {"view", "seen", "", "", "SELECT i FROM hidden"}},
		"hidden": {{"relation", "hidden", "unlogged", "", ""}},
	}}
	p, err := loadPartialCatalog(f.query, func() []string { return []string{"plain", "caf\xe9"} })
	if err != nil {
		t.Fatal(err)
	}
	f.expectQueries(t, "functions", "plain")
	more, err := p.addRelations(f.query, []string{"plain", "late"})
	if err != nil {
		t.Fatal(err)
	}
	f.expectQueries(t, "late")
	most, err := more.addRelations(f.query, []string{"seen"})
	if err != nil {
		t.Fatal(err)
	}
	f.expectQueries(t, "seen", "hidden")
	for sql, want := range map[string]route.Reason{
		"SELECT 1 FROM plain": route.ReasonRead, "SELECT 1 FROM late": route.ReasonRead, "SELECT 1 FROM seen": route.ReasonRelation,
		"SELECT 1 FROM ordinary": route.ReasonRead,
	} {
		if got := route.Classify([]byte(sql), true, most.catalog); got.Reason != want || got.Unseen != "" {
			t.Errorf("%s: %v, unseen %q", sql, got.Reason, got.Unseen)
		}
	}
	for _, sql := range []string{"DELETE FROM ordinary", "COPY ordinary FROM STDIN", "SELECT FROM ordinary FOR UPDATE", "SELECT FROM hidden"} {
		if got := route.Classify([]byte(sql), true, p.catalog); got.Kind != route.Write || got.Unseen == "" {
			t.Errorf("%s: %v, unseen %q", sql, got.Kind, got.Unseen)
		}
	}
	if got := route.Classify([]byte("SELECT 1 FROM late"), true, p.catalog); got.Unseen != "\x00late" {
		t.Errorf("a catalog has changed: unseen %q", got.Unseen)
	}
}

// The whole catalog is loaded if a name has no equivalent in the database's encoding.
func TestEncodingErrorLoadsWholeCatalog(t *testing.T) {
	f := &fakeServer{refuses: true}
	p, err := loadPartialCatalog(f.query, func() []string { return []string{"łąka"} })
	if err != nil || p.asked != nil || f.asked[len(f.asked)-1] != "everything" {
		t.Errorf("asked for %q, %v", f.asked, err)
	}
}

// A definition that is not valid UTF-8 may name a relation that cannot be fetched by name.
func TestLegacyBytesLoadWholeCatalog(t *testing.T) {
	f := &fakeServer{functions: [][]string{{"function", "f", "s", "q", "SELECT i FROM caf\xe9"}}}
	if p, err := loadPartialCatalog(f.query, func() []string { return nil }); err != nil || p.asked != nil {
		t.Errorf("asked for %q, %v", f.asked, err)
	}
}

func TestDeepDependenciesLoadWholeCatalog(t *testing.T) {
	f := &fakeServer{relations: make(map[string][][]string)}
	for i := range 600 {
		name := fmt.Sprint("v", i)
		f.relations[name] = [][]string{{"relation", name, "", "", ""}, {"view", name, "", "", fmt.Sprint("TABLE v", i+1)}}
	}
	if _, err := loadPartialCatalog(f.query, func() []string { return []string{"v0"} }); err != nil {
		t.Fatal(err)
	}
	if last := len(f.asked) - 1; last > 50 || f.asked[last] != "everything" {
		t.Errorf("%d queries, of which the last was for %q", len(f.asked), f.asked[last])
	}
}

func TestManyDependenciesLoadWholeCatalog(t *testing.T) {
	for words, whole := range map[int]bool{100: false, maxDependencyNames + 1: true} {
		var source strings.Builder
		for i := range words {
			fmt.Fprintf(&source, "w%x ", i)
		}
		f := &fakeServer{relations: map[string][][]string{"t": {{"relation", "t", "", "", ""}, {"fires", "t", "", "", source.String()}}}}
		if _, err := loadPartialCatalog(f.query, func() []string { return []string{"t"} }); err != nil {
			t.Fatal(err)
		}
		if last := f.asked[len(f.asked)-1]; (last == "everything") != whole || whole && len(strings.Join(f.asked, "")) > 1000 {
			t.Errorf("%d words: queries for %.100q", words, f.asked)
		}
	}
}
