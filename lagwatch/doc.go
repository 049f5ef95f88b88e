// Package lagwatch monitors the PostgreSQL servers and publishes their state as a [topology.View].
//
// A [Watcher] samples each node: it queries the node's role, timeline and LSNs over a connection of
// its own, so that a full connection pool cannot block monitoring. From the samples it determines
// the leader and which followers may serve reads.
//
// # Life cycle
//
// [New] creates a Watcher, [Watcher.Start] begins sampling and [Watcher.Close] ends it. Each node
// has one task on an event loop, which takes the samples, and two goroutines: one tests whether
// the server accepts new connections, and one pings it after a sample has timed out. One more
// goroutine forces WAL flushes (nudges) on the leader.
//
// Nodes are sampled every Options.Interval. A caller that needs a newer position calls
// [Watcher.Await]. The relevant nodes are then sampled more often, and the first View that
// satisfies the caller wakes it.
//
// # Invariants
//
//   - The Watcher is the only writer of the View, and publishes it under one mutex, so no wake-up
//     is lost.
//   - No leader is chosen before every node has responded or failed once.
//   - Without a decree ([Ruling]), a node that claims to lead a timeline older than the highest one
//     seen is never the leader; a rival's timeline does not count. With a decree, only the decreed
//     node on the decreed timeline is.
//   - A node's position is cleared when the node is marked Down, because a server can restart with
//     an older one.
//   - A sample is dated by the instant before its query was sent.
//
// # Files
//
// The Watcher and its API:
//
//   - lagwatch.go, options.go: Watcher, Options, Stat and the publication of Views
//   - check.go: a single health check, for testing a configuration
//   - nodes.go: adding and removing nodes
//   - cutover.go: switching to another cluster
//   - drain.go: taking followers out of read rotation
//   - dead.go: excluding servers that are declared dead, or that an agent must check first
//   - wait.go, want.go: waiting for a position, and requesting one without waiting
//
// Sampling:
//
//   - node.go: the task that samples one node
//   - conn.go: the monitor connection and its queries
//   - schedule.go, batch.go, delay.go: when to sample, and the replay delay estimate
//   - connect_probe.go: servers that refuse new connections
//   - reachability.go: telling an unreachable server from a slow one
//   - identity.go: addresses that move or lead to several servers
//   - history.go, replicas.go, conflicts.go, peers.go: additional queries
//   - nudge.go: forced WAL flushes
//
// From samples to the View:
//
//   - view_builder.go: the choice of the leader, and the state of each node
//   - rival.go: keeping a healthy leader although another server has a newer timeline
//   - suspension.go: checking a running leader once more before it is replaced
//   - contest.go: writing to neither of two primaries that a starting proxy finds
//   - regression.go: a leader that has restarted with less WAL
//   - reuse.go: two timelines with one number
//   - lag.go, receiver.go, share.go: lag, its limits, and load-balancing shares
//   - unobserved_leader.go: lag while the leader cannot be sampled
//   - promotion.go: the timeline history if the history file cannot be read
//   - commits.go, leader_history.go: LSNs that cover the leader's commits
//   - visibility.go: commits that are visible on a follower before the leader
//   - duplicates.go: several nodes that refer to one server
//   - lease.go: whether this proxy is the only one
package lagwatch
