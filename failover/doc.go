// Package failover replaces the leader of a PostgreSQL cluster, after a failure or on request.
//
// The package has two halves. The plan is the pure function [Next]: given the decree (the leader
// record that the proxies agree on), the state of the nodes and the proxies' reports, it returns
// one [Step]. The [Runner] checks the nodes and reports on the leader. While this proxy is the
// coordinator, the Runner also executes the plan's steps.
//
// # Life cycle
//
// [New] creates a Runner, [Runner.Start] starts its goroutines, and [Runner.Close] stops them.
// A failover goes through these phases:
//
//  1. Fence: a decree without a leader stops all proxies from writing.
//  2. Measure: the followers are detached (their WAL receivers are stopped), which makes their
//     receive LSNs final.
//  3. Choose: the best follower by health and priority catches up to the highest receive LSN, and is
//     decreed as the target.
//  4. Promote: the fence hook runs, and the target is promoted.
//  5. Publish: a decree names the target as the leader, and writes resume.
//  6. Repoint: the other followers are made to stream from the new leader.
//  7. Record: the change is added to the failover history.
//
// # Invariants
//
//   - No node is promoted until every proxy has stopped writing.
//   - No node is promoted while the former leader's agent may let that server accept writes.
//   - The target is decreed before it is promoted, so two coordinators never promote two nodes.
//     Another target is chosen only if the first one is provably not promoted, or after an operator
//     has declared it dead.
//   - All state that must outlive a coordinator is in the decree's [Change], the [StoredSync] or
//     a [Declaration]. The next coordinator reads everything else from the nodes.
//   - Every step is safe to repeat.
//
// # Files
//
// The plan:
//
//	plan.go         types and Next
//	rival.go        servers that accept writes although no coordinator has promoted them
//	rival_blocking.go  a rival that blocks a leader change
//	adopt.go        making such a server the leader
//	unrecorded.go   two primaries, and no record of which is the leader
//	node.go         a node's state; synchronous_standby_names
//	leader_loss.go  deciding that the leader is lost, or back
//	leader_restored.go  a leader that has lost WAL, or has less than its followers
//	leader_stalled.go  replacing a leader that answers but cannot commit
//	leader_start.go  waiting for a stopped leader to start
//	leader_window.go  keeping a failed leader during a maintenance window
//	postpone.go     not beginning a failover that would not help, or that follows too many others
//	choose.go       choosing the target of a failover
//	candidate.go    ranking the candidates by health and priority
//	catch_up.go     giving the preferred candidate the WAL that it lacks
//	conflict.go     ending the recovery conflicts that writes are waiting for
//	withdraw.go     choosing again when the target is provably not promoted
//	fence_hook.go   running the fence hook before a promotion
//	switchover.go   choosing the target of a switchover
//	sync.go         tracking the leader's synchronous standbys
//	sync_names.go   the synchronous_standby_names of a new leader
//	sync_pending.go waiting until commits obey synchronous_standby_names
//	sync_proof.go   proving that the target has every synchronous commit
//	sync_stored.go  the synchronous set that outlives a restart of all proxies
//	dead.go         servers that an operator has declared dead
//	unchecked.go    a former leader that may have crashed before its first checkpoint
//	outdated_record.go  a proxy that has missed a leader change, and is to vote alone
//	missing_slot.go  a follower whose replication slot is missing on the leader
//	leftover_slots.go  the unused replication slots of a former leader
//	promote.go      promoting, publishing and routine upkeep
//	target_restored.go  a target that has lost WAL since it was chosen
//	repoint.go      finding the followers that must be repointed
//	upstream.go     finding where a follower gets its WAL
//	split_record.go  a follower that waits for the rest of a record
//	standby_limits.go  a follower that a low max_connections has paused
//	rejoin_advice.go  advice on servers that must rejoin
//	leader_unlisted.go  a leader that is no longer among the nodes
//	aliases.go      one server under several addresses
//	logical_slots.go  the logical replication slots that a leader change would lose
//	agent_plan.go   when an agent must fence or rejoin its server, and waiting for its fence
//	agent_orders.go the response to an agent
//	forecast.go     the predicted outcome of a failover, warnings and advice
//
// The Runner:
//
//	runner.go              options, status and the main loop
//	execute.go, hook.go    the SQL and the hooks for each step
//	fallback_hook.go       running a hook in place of SQL that a node refuses
//	switchover_request.go  Runner.Switchover
//	switchover_prepare.go  checking the servers before a switchover, and its checkpoint
//	server_records.go      storing the synchronous set and the dead servers
//	agent.go               answering the agents, and their leases
//	agent_archive.go       telling the agents how far the WAL archive is complete
//	agent_server_lease.go  the lease of an agent that cannot reach the coordinator
//	agent_window.go        waiting until the agents have noticed a maintenance window, or its end
//	probe.go, nodes.go     health checks, and the set of nodes
//	probe_timeline.go      reading the timeline and timeline history of a node
//	commit_tracker.go      deciding from samples whether a leader can commit
//	commit_monitor.go      taking those samples, also for a proxy without a Runner
//	coordinator_transfer.go  passing the coordinator's role to a proxy that reaches more nodes
//	check.go               the health-check queries, for testing a configuration
//	patroni.go             Patroni's REST API
//	patroni_tags.go        the tags noloadbalance and nofailover
//	stall.go               detecting stalls of this process
//	advisor.go             updating the forecast and logging warnings
//	privileges.go          finding missing privileges ahead of a failover
//	history*.go            the failover history and its tables
//	connect*.go, identity.go, login.go  connections to the nodes
package failover
