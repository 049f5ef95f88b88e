// Package proxy assembles a running proxy from a configuration. It creates the event loops, the
// watcher, the pool, the session server, the election and the failover runner, connects them to
// each other and to the admin interfaces, and handles reloads and take-overs. No query passes
// through this package.
//
// # Life cycle
//
// [Run] is the whole `lsnproxy serve` command, with signal handling and systemd notifications.
// [Start] runs a proxy inside another program, such as the demo or a test, without either of them.
// A proxy is starting, then serving, then stopping, and /readyz reports the stage. The HTTP port
// opens before clients are accepted. [Proxy.Close] refuses new clients first and then stops each
// component before the components that it depends on.
//
// # Invariants
//
//   - The active configuration is immutable. A reload builds a new one and swaps a pointer, so
//     readers need no lock. An invalid configuration changes nothing.
//   - Reloads, SET, DNS refreshes and changes of the authentication files apply their results
//     under one mutex, and none is applied after Close has begun.
//   - The election and the failover runner are created while the HTTP port may already be open.
//     Handlers use them only after the stage has left stageStarting.
//   - If a take-over fails before the new process serves, the old process continues unchanged.
//     Package handover describes the protocol.
//
// # Files
//
//   - run.go, proxy.go: start, wiring and shutdown
//   - reload.go, auth_files.go, resolve.go: changes of the configuration, of the authentication
//     files and of DNS records
//   - cluster.go, failover.go, maintenance.go: the election and the failover runner
//   - commits.go: whether the leader can commit
//   - timeline_file.go: the newest known timeline, kept across restarts
//   - standalone_record.go: the failover state that a single proxy keeps in the same file
//   - dead.go: declaring a server dead
//   - console.go, console_pgbouncer.go, control.go, activity.go: the console and operator commands
//   - controls*.go: the commands that affect all proxies, on top of package control
//   - status.go, metrics.go, stream.go, observer.go: data for the status, metrics and web UI
//   - takeover.go: listening sockets and the start of a new process; takeover_predecessor.go runs
//     in the new process and takeover_successor.go in the old one; takeover_election.go and
//     takeover_commands.go hand over the election and forward operator commands;
//     takeover_remaining.go serves the clients that stay in the old process; takeover_notices.go
//     relays DDL notices
//   - activation.go, notify.go, watchdog.go: systemd
//   - unix_socket.go, read_only_endpoint.go: the Unix socket and the read-only port for clients
//   - cutover.go: reloads that name the servers of another cluster
//   - check_*.go: the parts of `lsnproxy check` that connect to the servers
package proxy
