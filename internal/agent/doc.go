// Package agent is "lsnproxy agent", which runs on a database host as the server's operating system
// user. It fences its server when that may have been replaced as the leader, starts it when it is
// stopped, and rejoins it when it cannot follow the leader.
//
// # Life cycle
//
// [Run] starts these goroutines and waits for them. They share one [state].
//
//   - One for each proxy sends it a request several times a second.
//   - The observer reads the server's state from its files.
//   - The fence suspends and resumes the server. It waits for no disk and no network.
//   - The prover renews the lease through the other nodes while no coordinator answers. Two other
//     goroutines then look for a lease that the coordinator has published on this server or another.
//   - The repairer does the slow work: it writes the start guard, and stops, starts and rejoins the
//     server.
//   - One goroutine repeats the self-test, and one looks for another server at the node's address.
//   - One copies the WAL that leader changes have left, one archives it, and one looks for foreign WAL in the archive.
//
// # Invariants
//
// docs/agent.md lists them. TestPlanKeepsInvariants checks those that planRepair is responsible for.
//
// # Files
//
//	agent.go    options, Run, and the observer
//	state.go    the shared state, and the decisions about the fence
//	proxies.go  requests to the proxies
//	fence.go    the fence goroutine, and signaling the server's processes
//	process.go  finding the server's processes
//	proof.go    renewing the lease without a coordinator
//	server_lease.go  reading a lease that the coordinator publishes on a server
//	plan.go     choosing the next repair; plan_guard.go decides when a leader has its guard
//	repair.go   carrying out repairs
//	shutdown.go stopping a leader
//	locks.go    noticing that a catalog lock blocks a server in recovery
//	wal_wait.go noticing a follower that accepts no connections until it gets WAL
//	start.go    checking that a start as a follower discards no commit
//	start_command.go  running agent.start_command
//	skipped_wal.go  noticing that a former leader has followed without its own WAL
//	exit.go     leaving the server safe when the agent exits
//	resume.go   making a restarted or crashed leader the leader again
//	guard.go    the start guard
//	signal_watch.go  noticing an operator's own standby.signal
//	server.go   reading the server's state; connections
//	verify.go   proving that the data directory is the node's
//	environment.go  choosing the variables of the server and its archive_command
//	changes.go  noticing that another program works on it
//	selftest.go the self-test
//	restart.go  finding out whether the server would start again
//	archive.go  archiving the WAL that a former leader has not
//	foreign_wal.go  finding WAL in the archive that the leader did not write
//	backlog.go  copying that WAL before the server can delete it
package agent
