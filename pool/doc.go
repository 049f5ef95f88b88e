// Package pool keeps a bounded set of server connections for each node, database and user.
//
// # Life cycle
//
// [New] starts a [Pool] and [Pool.Close] stops it. A session looks up its [Group] once with
// [Pool.Group]. It then takes a connection with [Group.Acquire] or [Group.TryAcquire], and returns
// it with [Group.Release] or closes it with [Group.Destroy]. If no connection is available, the
// session waits in the group's queue, first come, first served. A background goroutine closes
// expired connections and maintains Limits.Min.
//
// # Invariants
//
//   - An acquired connection belongs to one session and is attached to that session's event loop.
//   - A connection is released idle and without session state, or it is closed. The pool never
//     resets a connection.
//   - A connection serves only sessions with the same startup parameters (the same fingerprint),
//     because RESET and DISCARD restore the startup values. All fingerprints count toward the same
//     limit.
//   - A connection is closed when its server's role changes, or its database loses the group's name.
//   - A group has at most Size + Reserve connections, plus one spare for brief requests.
//   - A connection that is closed with [Group.Abandon] counts toward all limits until its backend
//     has exited, or its server is unreachable or replaced.
//   - Fallback reads hold at most Limits.FallbackShare of a group's size and of each shared limit,
//     but may always hold one connection. If that is the group's only one, writes use the spare.
//   - A session's home connection, whose backend PID the client knows, serves no other session
//     unless the server is full.
//   - A group's lock is taken before that of a shared limit, and never with another group's lock.
//     Methods whose names end in Locked require the receiver's lock.
//
// # Files
//
//   - pool.go, configure.go: Pool, its options, statistics and maintenance
//   - group.go, queue.go: acquiring a connection, and the queue of waiters
//   - supply.go: opening and fetching connections for waiters
//   - release.go: releasing and closing connections
//   - abandon.go: waiting for the backend of a closed connection to exit
//   - shared_limit.go: the per-database and per-user limits
//   - fallback.go: the share of connections that fallback reads may hold
//   - load.go: how busy a group is, and leaving its queue for another server
//   - full.go: delaying new dials after a server has refused a login
//   - pause.go: draining and renewing a database's connections
//   - monitor.go: verifying the server's identity
//   - backends.go: which server processes belong to the pool
//   - database.go: verifying a connection's database and its server's role
package pool
