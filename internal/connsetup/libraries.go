package connsetup

import "github.com/lsnproxy/lsnproxy/internal/relay"

// An extension defines its settings when a server process loads its library, at the first use of
// one of its functions. The session may have used the extension only on another connection. So
// before a statement reads a custom setting that the session has not set, the proxy makes the
// server load the extension libraries.

// LoadLibrariesQuery makes the server load the library of each type that is defined in C, by
// looking up the type's input function. Unlike LOAD, it needs no privilege.
const LoadLibrariesQuery = "SELECT pg_catalog.count(pg_catalog.array_in('{}', t.oid, -1) IS NULL)" +
	" FROM pg_catalog.pg_type t JOIN pg_catalog.pg_proc p ON p.oid OPERATOR(pg_catalog.=) t.typinput::pg_catalog.oid" +
	" WHERE t.typtype OPERATOR(pg_catalog.=) 'b' AND t.typisdefined AND p.prolang OPERATOR(pg_catalog.=) 13"

// LoadExtensionLibraries makes the server load the libraries of extension types, if the batch needs them.
func LoadExtensionLibraries(r *relay.Relay) error {
	catalog := r.Request.CatalogWithMissingLibraries()
	if catalog == nil {
		return nil
	}
	r.Held.Conn.LibrariesOf = catalog.ID()
	return r.RunQueries(func() error { return r.QueryIgnoringErrors(func() { r.Request.ExtendedQuery(LoadLibrariesQuery) }) })
}
