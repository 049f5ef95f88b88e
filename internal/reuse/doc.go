// Package reuse keeps what one session leaves on a pooled connection from reaching another: settings, cached plans and the
// values of currval. It does no I/O.
//
// User-defined code can change the server session in ways that the proxy cannot detect, and
// PostgreSQL cannot list custom settings. So a connection that has run such code is reset before a
// statement of another client runs on it. The reset is sent together with that client's settings
// and statement, and the statement does not run if the reset fails.
//
// The proxy uses its catalog to decide whether a statement runs user-defined code, and the catalog
// may have been outdated. So a connection is also reset if the catalog has changed since its last
// reset.
//
// No reset closes a dblink connection, unloads a library or clears the global variables of PL/Perl.
// A connection that may have such state serves only the session that made it, and is closed when
// another session would get it.
package reuse
