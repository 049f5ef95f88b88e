// Package held records which server connection a session holds, and why it must keep it beyond a transaction: because of
// session state on the server (pins.go), or because the catalog cannot tell yet whether there is any (unresolved.go). It
// does no I/O.
package held
