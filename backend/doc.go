// Package backend opens authenticated connections to PostgreSQL servers, tracks
// the server-side state of each, and cancels their queries.
//
// # Life cycle
//
// Dial connects and logs in on an ordinary goroutine. Conn.Adopt then attaches
// the connection to an event loop, where the pool gives it to one session at a
// time until Conn.Close. For the proxy's own queries, Ask uses a connection
// once and Line keeps one open.
//
// # Invariants
//
//   - Dial, Open, Ask and Conn.Cancel block, so they never run on an event loop.
//   - Only the current holder of a Conn uses it, and keeps its record of
//     settings and prepared statements up to date.
//   - A login depends only on its Login value, never on PG environment
//     variables or files in the home directory.
//
// # Files
//
//   - dial.go: Login and Dial
//   - conn.go, credential.go: Conn, cancel requests and a session's preferred
//     connection
//   - abandon.go: closing a connection so that the backend's exit can be observed
//   - query.go: Ask and Line
//   - settings.go: session settings and a connection's defaults
//   - statements.go: the prepared statements of a connection
//   - error.go: classification of connection errors
package backend
