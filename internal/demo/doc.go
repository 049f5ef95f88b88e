// Package demo implements "lsnproxy demo": a local PostgreSQL cluster with one or more proxies in
// front of it.
//
// Run starts the servers and the proxies, waits until followers can serve reads, and then runs the
// user's command or waits for a signal. It stops everything that it has started before it returns.
//
// Files:
//   - demo.go: startup, shutdown and the printed instructions
//   - demo_secure.go: TLS and passwords for --secure
//   - command.go: the user's command and its environment
//   - fleet.go: several proxies as separate processes
//   - agents.go: an agent for each server
package demo
