package definitions

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route"
)

// PostgreSQL's own views are the same in all databases and from one load to the next, unless somebody
// has replaced one, as the notes of a minor release may ask. So they are written out only then.

// systemViewsVersionQuery asks for what is different when they are.
const systemViewsVersionQuery = `SELECT pg_catalog.version(), c.relname, r.xmin, pg_catalog.pg_column_size(r.ev_action)
FROM pg_catalog.pg_rewrite r JOIN pg_catalog.pg_class c ON c.oid OPERATOR(pg_catalog.=) r.ev_class
WHERE c.oid OPERATOR(pg_catalog.<) 16384`

type systemViewRows struct {
	version digest
	rows    [][]string
}

// cachedSystemViews is the one that any Keeper was told last.
var cachedSystemViews atomic.Pointer[systemViewRows]

// loadSystemViews returns the answer to route.SystemViewsQuery, which must not be changed.
func loadSystemViews(ask queryFunc) ([][]string, error) {
	marks, err := ask(systemViewsVersionQuery) // first: what changes behind it is seen the next time
	if err != nil {
		return nil, err
	}
	of := digestOf(marks)
	if last := cachedSystemViews.Load(); last != nil && last.version == of {
		return last.rows, nil
	}
	rows, err := ask(route.SystemViewsQuery)
	if err == nil {
		cachedSystemViews.Store(&systemViewRows{of, rows})
	}
	return rows, err
}
