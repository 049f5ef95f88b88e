// Package txn is the state of one client's transaction. It changes only by what was executed and by what a server has
// reported, never by a statement that was only prepared. The package does no I/O and reads no clock.
//
// # Places
//
// A transaction has a status, which the client sees in ReadyForQuery, and a place:
//
//	           Defer                StartMove               Arrive
//	none  ---------------> deferred <------------> moving <------------> on a server
//	                                  DeferAgain      |       StartMove     |    ^
//	                                                  +------> lost <-------+    |
//	                                                     Lose    |  Arrive       |
//	                                                             +---------------+
//
// A deferred (optimistic) transaction has begun on no server. The proxy responds to its transaction commands, and runs each
// of its reads outside a transaction block. So the status on the session's server connection, [Txn.ServerStatus], can differ
// from the client's, [Txn.Status]. A BEGIN that is not deferred leads from none to a server with [Txn.FinishBatch]. Any place
// leads back to none, which forgets everything about the transaction.
//
// # The record
//
// A transaction that is deferred or on a follower may have to begin again on another server. Its [Record] has what that takes:
// BEGIN, the savepoint and SET commands, the values that queries gave to local settings, and the portals. Reads are not
// repeated. At READ COMMITTED nothing depends on them, and otherwise the transaction cannot move once it has read.
//
// # Files
//
//   - txn.go: status and place.
//   - effects.go: what the statements so far may have changed, and the transaction's read policy.
//   - statement.go: what a statement means for a transaction on a follower.
//   - record.go, portal.go: the record, and how it is replayed.
//   - deferred.go: savepoints without a server.
//   - follower.go: batches on a follower, the snapshot, and whether the transaction can move.
//   - tables.go: the tables that a deferred transaction has read without keeping their locks.
package txn
