// Package servers opens the proxy's connections to PostgreSQL servers. It negotiates TLS, logs in,
// and can query the identity of the server that a connection has reached.
//
// [Open] returns a blocking [Conn], which may then be moved to an event loop. The package has its
// own login code because pgconn can log in only with a password, and the proxy often has just the
// SCRAM keys recovered from a client. It never sends a cleartext password to another host without
// TLS, and it bounds the bytes that it reads during a login.
//
// The files:
//
//   - address.go: the syntax of node addresses
//   - lookup.go, dial.go: resolving host names while DNS is slow, and connecting to their addresses
//   - ping.go: whether a server responds at all
//   - tls.go: TLS modes and certificate verification
//   - encrypt.go: the SSLRequest, the fallback without TLS, and hooks for pgconn
//   - login.go, authenticate.go: the startup exchange and the authentication methods
//   - internal.go: the fixed settings of the connections for the proxy's own queries
//   - advice.go: what to do about a running server that fails its health check
//   - fork_failure.go: the error of a server that cannot start a process
//   - identity.go: the query that tells one running server from another
package servers
