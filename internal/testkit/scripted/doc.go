// Package scripted is a PostgreSQL cluster that follows a script, on the virtual clock of
// testing/synctest. The proxy's real sessions, pools and health checks run in front of it, and this
// package's tests check their timeouts, lag, pauses, leases and lost connections.
//
// The servers report PostgreSQL 14 and trust every login. They have one database, with the table
// t (i int), and every statement sees the commits that its server has replayed, at any isolation
// level. They refuse the WAL stream, as a managed service does, and cannot be promoted. A statement
// that is not in the script fails the test.
//
// A Cluster sets virtualnet.Active, so tests that use one must not run in parallel.
//
//	cluster.go     the nodes, their WAL and their faults
//	backend.go     the protocol and the transactions of one connection
//	statement.go   how a statement is matched, and its result encoded
//	script.go      the statements that the servers know
//	transcript.go  the comparison with PostgreSQL
//	network.go     sockets that let the virtual clock run
package scripted
