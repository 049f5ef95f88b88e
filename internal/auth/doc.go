// Package auth implements the building blocks of PostgreSQL authentication: password verifiers,
// both sides of SCRAM-SHA-256, MD5 passwords, and the rules that choose a client's method. It does
// no I/O; callers exchange the messages and read the files.
//
// A [Verifier] checks a client's password. A [Secret] logs in to servers. A successful SCRAM
// exchange with a client yields [Keys] that can be added to a Secret, so the proxy can log in as a
// role without knowing its password. Values that hold secrets print, log and marshal as "***";
// [Carried] is the one exception.
//
// The files:
//
//   - verifier.go, md5.go: parsing and checking password hashes
//   - secret.go, carried.go: a role's credentials for servers, and their export at a take-over
//   - server.go, client.go: the two sides of a SCRAM exchange
//   - message.go, keys.go, binding.go, saslprep.go: SCRAM syntax, key derivation, channel binding
//     and password normalization
//   - rules.go: the rules in the proxy's own configuration
//   - hba*.go, ident.go: pg_hba.conf and pg_ident.conf
//   - subject.go: the name in a client certificate
//   - userlist.go: PgBouncer's userlist.txt
package auth
