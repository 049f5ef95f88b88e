// Package equivalence is a differential tester for the wire protocol. It sends the same random
// client messages to a PostgreSQL server and to a proxy, and compares everything that a client can
// observe.
//
// A [Scene] is an ordered list of the messages that several sessions send. [Generate] builds a
// scene from a seed, [Scene.Play] runs it against an address, [Scene.Compare] finds the first
// difference between two runs, and [Shrink] minimizes a scene that shows a difference. The server
// is the oracle, so the generator does not need to know the correct responses; it only has to avoid
// nondeterministic ones.
//
// [GenerateTransactions] builds scenes of transactions, in which another session writes and migrates
// while replay is paused. A [Cluster] plays those on its leader and through a proxy (txn_*.go).
//
// The comments on normalizer and isAllowedDifference list what the comparison ignores, and why. For
// transaction scenes, see also maskTxnValues and isDocumentedRefusal.
package equivalence
