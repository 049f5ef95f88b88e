// Package txnsetup has the round trips that move a transaction to another server: the queries that show whether it can move, and
// the replay of its record (package txn). The session decides when to run them.
package txnsetup
