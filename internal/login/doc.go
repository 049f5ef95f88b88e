// Package login authenticates the proxy's clients, and checks that a server would admit them.
//
// A proxy has one [Authenticator]. For each client, the session reads the startup packet and calls
// [Authenticator.NewAttempt]. It then calls, on the client's task:
//
//  1. [Attempt.Authenticate], which chooses the method and runs the exchange with the client.
//  2. [Attempt.WithForcedUser], which switches to the database's forced user if there is one.
//  3. [Attempt.Account], which returns what the catalog says about the role and the database.
//  4. [Attempt.ProbeLogin] or [Attempt.Recheck], which let a server decide what the catalog cannot.
//  5. [Attempt.LogRefusedLogin], with the outcome.
//
// The TLS handshake, the limit on unauthenticated clients and the messages from AuthenticationOk
// on belong to the session, which an Attempt reaches only through [Host].
//
// Invariants:
//
//   - Each login queries the leader after the client has arrived, so a changed role, password or
//     privilege takes effect at once.
//   - Authentication fails closed. If a lookup fails, a server must accept the login on a new
//     connection. Only the console relies on cached results, for a limited time.
//   - A client with a wrong password learns no more than PostgreSQL would tell it. The real
//     reason for a refusal goes to the log.
//   - Every cache whose keys clients can choose is bounded.
//
// The files:
//
//   - authenticator.go: options, configuration, and Authenticate
//   - attempt.go: one client's login, and the interface to its session
//   - rules.go, membership.go: which method applies, and the role memberships that rules need
//   - exchange.go, peer.go, trust.go: the SCRAM, MD5, peer and automatic trust methods
//   - confirm.go, outdated.go: cleartext passwords, and confirming a credential with a server
//   - account.go: what a login needs to know about a role and a database, and the query for it
//   - role_cache.go, credential.go: the task that looks up accounts and password hashes, and its cache
//   - trial.go: shared trial logins
//   - throttle.go: the delay after repeated failures from one address
//   - forced_user.go: databases whose server connections use a fixed role
//   - role_info.go: a single role lookup, for checking a configuration
package login
