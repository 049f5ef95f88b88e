// Package readplan decides where and when a read runs. Everything that takes a snapshot outside the leader
// asks it: a read on the shortcut or in a task, the start of a transaction on a follower, each later snapshot of
// that transaction, and the simulated read of a dry run.
//
// The caller describes the read in a [Read], starts a [Plan], and calls [Plan.Next] with the current View and time. The
// result is a node, an error, or a [Wait]. After a wait the caller calls Next again, whether or not the wait has timed
// out. The package does no I/O, reads no clock and does not allocate.
//
// # The rule
//
// A follower may run a read if it has replayed the read's required position. That is the later of:
//
//   - the session's token, if the level guarantees the session's own writes and reads;
//   - the position that covers the commits that the level guarantees (level.go).
//
// If no follower has it, it is lowered to the last earlier commit that changed the read's tables (tables.go). If none has
// that either, the read waits, and then takes the policy's fallback (fallback.go). The package asks a policy only for its
// [placement.Guarantees], never for the name of its level.
//
// A session's reads are monotonic at no cost while it stays on one follower. Before it changes to another, the plan waits
// for the position of its last read, which then becomes part of its token.
//
// # Files
//
//   - plan.go: the read, the plan and the choice of a follower.
//   - level.go, tables.go: the required position.
//   - wait.go: what a plan can wait for.
//   - fallback.go: reads that no follower can serve.
//   - load.go: followers without a free connection.
//   - speculation.go: reads that are sent before the leader has reported its latest commit.
//   - connection.go: whether a follower's position holds for one connection to it.
//   - leader.go: what the leader must show before it runs a session's statement.
package readplan
