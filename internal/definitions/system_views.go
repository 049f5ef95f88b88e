package definitions

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route"
)

// PostgreSQL's system views are the same in all databases and from one load to the next, unless an
// administrator has replaced one, as the notes of a minor release may advise. So their definitions
// are fetched only when they have changed.

// systemViewsVersionQuery returns rows that change whenever the definition of a system view does.
const systemViewsVersionQuery = `SELECT pg_catalog.version(), c.relname, r.xmin, pg_catalog.pg_column_size(r.ev_action)
FROM pg_catalog.pg_rewrite r JOIN pg_catalog.pg_class c ON c.oid OPERATOR(pg_catalog.=) r.ev_class
WHERE c.oid OPERATOR(pg_catalog.<) 16384`

type systemViewRows struct {
	version digest
	rows    [][]string
}

// cachedSystemViews holds the most recently fetched definitions of the system views. All databases
// share it.
var cachedSystemViews atomic.Pointer[systemViewRows]

// loadSystemViews returns the result of route.SystemViewsQuery, from the cache if possible. The
// caller must not modify it.
func loadSystemViews(query queryFunc) ([][]string, error) {
	marks, err := query(systemViewsVersionQuery) // runs first, so that a change after this query is noticed by the next load
	if err != nil {
		return nil, err
	}
	of := hashRows(marks)
	if last := cachedSystemViews.Load(); last != nil && last.version == of {
		return last.rows, nil
	}
	rows, err := query(route.SystemViewsQuery)
	if err == nil {
		cachedSystemViews.Store(&systemViewRows{of, rows})
	}
	return rows, err
}
