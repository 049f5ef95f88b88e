// Package election lets the proxies agree on a coordinator and on the database leader, and grants
// the write leases that keep them from writing to a former leader. It runs etcd's Raft core over
// memberlist's membership and transport.
//
// Every proxy is a member, and some members are voters. The coordinator is the Raft leader. The
// [Decree] is the replicated leader record, numbered by an epoch. A fence is a decree without a
// leader; it is in effect once no proxy can write under an earlier decree.
//
// # Life cycle
//
// [Start] joins the cluster, which the initial voters bootstrap at their first start. The
// coordinator commits decrees with [Node.Decide]. Every proxy renews its write lease in the
// background and calls [Node.MayWrite] before it writes. [Node.Leave] hands the member identity to
// a new process in a take-over, and [Node.Stop] leaves the cluster.
//
// # Invariants
//
//   - A decree takes effect only when a majority of the voters has it on disk.
//   - A lease is granted only after a majority has confirmed the coordinator, and it counts from
//     the time of the request.
//   - A new coordinator assumes that its predecessors' leases are valid for their full duration
//     plus the clock drift, counted from the last time at which a majority could have confirmed one.
//   - State is on disk before any message that depends on it is sent.
//   - Safety never depends on what gossip says about a member.
//
// docs/write-lease.md explains why these rules suffice.
//
// # Files
//
// The type stateMachine is a deterministic state machine without I/O, which the tests run in a simulation:
//
//	core.go              steps, effects and the Raft driver
//	replicated_state.go  the state that Raft replicates, and its commands
//	servers.go           the stored synchronous set, and the servers declared dead
//	bootstrap.go         creating a cluster; dispatching received messages
//	coordinator.go       granting leases, fences, proposals
//	earlier_leases.go    how long a new coordinator waits for its predecessors' leases
//	disk_failure.go      suspending Raft while the disk cannot be written
//	lease_client.go      requesting and holding this proxy's lease
//	guest.go             the old process after a take-over
//	vote_alone.go        recovery from the loss of a majority
//	message.go           the wire format
//
// [Node] connects a stateMachine to the clock, the disk and the network:
//
//	node.go                   the loop, Start and Stop
//	api.go, takeover.go       the other exported methods
//	transfer.go               passing on the coordinator's role
//	options.go, decree.go     exported types
//	state.go, state_build.go  the published State
//	disk.go                   storage
//	gossip.go, gossip_join.go the member list, and joining it
//	gossip_send.go, frame.go  sending and receiving; fragments and batches
//	gossip_probe.go, link.go  link probes, which show whether UDP and TCP reach each member
//	status_log.go             logging lease expiry and lasting trouble
package election
