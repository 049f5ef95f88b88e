// Package definitions loads and caches each database's route.Catalog, which says how the database's
// functions and relations affect a statement that names them.
//
// A catalog is loaded in the background, from a follower if one has caught up: at the first login,
// after each catalog change in the WAL stream, and after DDL through this proxy or another proxy of
// its cluster. Without the stream it is also reloaded every half minute, to find other changes. While
// a database has no valid catalog, reads of its tables run on the leader. Each database has at most
// one load at a time, followed by a pause that limits the work on the servers. A load never waits for
// a lock: an object whose definition is locked is assumed to do anything.
//
// For a database with many relations the catalog is partial. It has the names of the ordinary tables,
// which is enough to classify reads of them, and the relations that statements have named, with their
// dependencies. Any other relation is loaded after the first statement that names it.
//
// The package also loads each database's relation map for package freshness, with the same logins.
//
// # Files
//
//   - definitions.go: Keeper and Database.
//   - load.go, logins.go: the load loop, and the logins that it connects with.
//   - fetch.go, catalog_data.go: the choice of a node, and the queries of one load.
//   - limit.go, idle.go: the limit on concurrent loads, and putting off those of idle databases.
//   - encoding.go: the conversion of results to UTF-8.
//   - cache.go, system_views.go: results that are shared between loads and databases.
//   - stream.go, peers.go: changes that the WAL stream and other proxies report.
//   - relation_map.go: the loading of relation maps.
package definitions
