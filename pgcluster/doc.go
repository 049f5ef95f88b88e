// Package pgcluster runs real PostgreSQL clusters on this machine from the
// installed programs: one leader and any number of streaming followers. The
// demo, the tests and the benchmarks use it.
//
// By default a cluster listens only on 127.0.0.1 and trusts every connection;
// see Options.Hosts and Options.HBA. Nodes differ only in their current role,
// so a test can kill the leader, promote a follower and repoint the others.
//
// # Life cycle
//
// Start creates a cluster, or restarts one from Options.Dir, and Cluster.Stop
// ends it. A cluster does not outlive the process that started it: if that
// process dies, a watchdog child process stops the servers and removes their
// temporary files.
//
// # Files
//
//   - cluster.go, create.go, template.go: starting and creating a cluster, and
//     the initdb cache
//   - node.go, control.go: a server's process, and operations done through SQL
//   - external.go: servers that another program starts and stops
//   - dir.go: the cluster's directory, lock and manifest
//   - binaries.go, account.go: finding the programs and the user that runs them
//   - authority.go: the CA and certificates
//   - link.go, hosts.go: network faults, through a TCP proxy or namespaces
//   - watchdog.go, watchdog.sh: cleanup after the calling process ends
package pgcluster
