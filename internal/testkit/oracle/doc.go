// Package oracle checks that reads through a proxy return what the leader returns, while the
// followers lack the latest changes.
//
// From a seed it generates a schema for each of several databases, together with reads, writes and
// DDL. In each round it stops replay on all followers, makes changes, and compares reads through
// the proxy with the same reads on the leader. It has no model of which change affects which read:
// it asks the leader which answers have changed. It knows the proxy only as a client does.
//
// names.go, schema.go, relations.go and expressions.go generate a workload. run.go plays the rounds,
// database.go plays them in one database, client.go has the protocol forms, replay.go stops and
// resumes the followers, and script.go describes a difference as a psql script.
package oracle
