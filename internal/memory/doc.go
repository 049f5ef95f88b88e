// Package memory tracks what a session has written and read, and derives the session token: the
// position that a server must have replayed before it may serve the session's next read.
//
// A session records four kinds of events in its [Memory]: a read on a node, a commit with a known
// LSN, a commit with an unknown LSN, and a token from outside the session. A read, or a commit with
// an unknown LSN, is pending until a later sample of that node gives a position that covers it.
// Resolving the pending access raises the token to that position. Until then the session may use only
// that node. After a failover, the Memory reports once what was lost.
//
// Nothing in this package queries a server, waits or reads a clock. Callers get read-your-writes,
// monotonic reads and the reporting of lost data by following these rules.
//
// # Files
//
//   - memory.go: one session's token.
//   - export.go: the state that a take-over passes to the new process.
//   - follower_read.go: what the leader must show before a session returns to it.
//   - acknowledged.go: the commits that the proxy has acknowledged to any client.
package memory
