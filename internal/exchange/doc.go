// Package exchange follows the protocol messages of one request between the proxy and a server. It does no I/O, and knows
// nothing of routing, settings or transactions.
//
// A server responds to messages in order, and a response does not name its message. So an [Exchange] keeps a queue with one [Step]
// for each message, in three parts:
//
//	answered | pending: queued for the server, or sent | unsent: still in the client's buffer
//
// The caller adds the client's messages with Add. It then copies them to Out, unchanged or rewritten, and may put the proxy's own
// messages between them (internal.go). It writes Sendable to the server, and passes the responses to the methods in receive.go,
// which say which step a message belongs to and whether that is complete. What the client may see goes to a [ClientOutput].
//
// The proxy's record of a connection's prepared statements changes when a message is queued, because the next message may depend
// on it. After an error a server skips messages up to the next Sync, and those changes are undone (statements.go).
//
// COPY FROM STDIN suspends the order of the queue (copy.go), and a check of a result type withholds a part of Out (result_type.go).
package exchange
