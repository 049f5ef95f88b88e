package definitions

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route"
)

// The definitions of the system views are fetched once, and again after a view was replaced.
func TestSystemViews(t *testing.T) {
	pgtest.Long(t)
	server := pgtest.Start(t, pgcluster.Options{}).Leader()
	line, err := backend.Open(t.Context(), server.Addr(), backend.Login{User: "postgres", Database: "postgres"})
	pgtest.Must(t, err)
	defer line.Close()
	written := 0
	ask := func(sql string) ([][]string, error) {
		if sql == route.SystemViewsQuery {
			written++
		}
		return line.Ask(t.Context(), sql)
	}
	run := func(sql string) [][]string {
		rows, err := ask(sql)
		pgtest.Must(t, err)
		return rows
	}
	run("CREATE SEQUENCE s; CREATE VIEW own AS SELECT 1")
	if hashRows(run(route.CatalogQuery)) != hashRows(append(run(route.RestQuery), run(route.SystemViewsQuery)...)) {
		t.Error("RestQuery and SystemViewsQuery together differ from CatalogQuery")
	}

	cachedSystemViews.Store(nil)
	const ownOperator = "CREATE OPERATOR public.< (leftarg = oid, rightarg = oid, function = oideq); SET search_path = public, pg_catalog;"
	const replace = "CREATE OR REPLACE VIEW pg_catalog.pg_group AS SELECT rolname AS groname, oid AS grosysid, '{}'::oid[] AS grolist FROM pg_authid"
	for _, step := range []struct {
		before  string
		written int
		kind    route.Kind
	}{
		{"", 1, route.Read},
		{"CREATE TABLE t ()", 0, route.Read},
		{replace + " WHERE nextval('s') > 0", 1, route.Write},
		{ownOperator + replace + " WHERE nextval('s') > 1", 1, route.Write},
		{replace, 1, route.Read},
		{"", 0, route.Read},
	} {
		run(step.before)
		written = 0
		p, err := loadFullCatalog(ask)
		pgtest.Must(t, err)
		if kind := route.Classify([]byte("TABLE pg_group"), true, p.catalog).Kind; kind != step.kind || written != step.written {
			t.Errorf("after %q: %v, fetched %d times; want %v, %d", step.before, kind, written, step.kind, step.written)
		}
	}
}
