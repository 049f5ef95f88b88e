// Partitions tests failover on a real network. It is the program behind make partitions; see
// docs/partitions.md. It needs root.
//
// A lab has three hosts, each with a PostgreSQL server, a proxy and an agent, and a fourth host for
// clients. A scene causes a fault in a new lab while a workload runs, heals the fault, waits until
// the cluster is whole, and checks what the clients were told against the database.
//
// Files:
//
//   - main.go: flags, and the three modes (scenes, random faults, comparison)
//   - sandbox.go: runs each lab in its own network, mount, PID and IPC namespaces
//   - lab.go: the course of a scene
//   - host.go: a host's processes and disks
//   - network.go: rules that drop packets
//   - postgres.go, lsnproxy.go, patroni.go: set up the programs under test
//   - monitor.go: polls the servers and the proxies
//   - expect.go: the conditions that scenes wait for
//   - workload.go: the clients, which record a history
//   - check.go: checks a history; pure functions
//   - scenes*.go: the scenes
//   - random.go: random faults
//   - mistakes.go: an operator's mistakes among them, and their correction
//   - archive.go: the WAL archive, and a restore from it
//   - report.go: Markdown tables
package main
