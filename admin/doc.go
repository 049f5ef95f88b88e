// Package admin implements the operator interfaces of the proxy: Prometheus metrics, health
// checks, the HTTP API, the web UI and the commands of the SQL admin console.
//
// The package sees the rest of the proxy only through a [Source], a set of functions that the
// caller supplies. It keeps no state of its own and calls those functions only when a request
// arrives, so it adds no work to a client's query.
//
// For HTTP, build a [Handler] from the Source, wrap it in [Guard] or [RequireToken], and pass it
// to [Listen] or [Serve]. [Port.Close] stops the server. For the console, pass the text of each
// query to [Source.Console]; the caller authenticates the client and speaks the wire protocol.
//
// Metric names, label values, SHOW columns, HTTP routes and JSON fields are public interfaces and
// must keep their spelling. docs/metrics.md is generated from the help texts of the metrics:
//
//	go test ./admin -run TestMetrics -rewrite
//
// # Files
//
//   - admin.go: Source, the HTTP routes and the HTTP server
//   - guard.go, panics.go: access control and panic recovery for HTTP
//   - snapshot.go: the statistics that the metrics and tables are built from
//   - metrics.go, counters.go: the Prometheus metrics
//   - cluster_faults.go: warnings and metrics for blocked links between proxies and a failed cluster.data
//   - stream.go: status and metrics of the WAL stream
//   - status.go: GET /status, and the HTTP commands for voters, maintenance and switchover
//   - dead.go: the commands that declare a server dead and revive it
//   - console.go: parsing of console commands, SHOW HELP and GET /show/NAME
//   - show*.go, activity.go, queries.go: the tables of the SHOW commands
//   - pgbouncer.go: the PgBouncer-compatible tables
//   - gate.go, gate_http.go: PAUSE, RESUME, KILL, RELOAD and the other control commands
//   - controls*.go: the commands that affect all proxies, such as BLOCK, DRAIN and PAUSE WRITES
//   - page.go and the directory page: the web UI
//   - overview.go: GET /overview, which feeds the web UI
//   - verdict*.go: the health verdict, a pure function of the proxy's state
//   - health.go: the inputs of the verdict, and its use by /readyz, /status and the metrics
package admin
