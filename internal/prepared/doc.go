// Package prepared has the prepared statements of the proxy's clients.
//
// A client's statement must work on whichever server connection its session gets next. So the proxy keeps each [Statement]'s
// Parse message, and prepares it on a connection when it is first needed there, under a name of its own. A [Set] maps one
// session's names to statements. Sessions that prepare the same text under the same settings share one statement, and so its
// copies on the connections, through their database's [Registry].
//
// A statement also keeps what its first Parse has fixed (types.go), and caches its classification (class.go). The package does
// no I/O.
package prepared
