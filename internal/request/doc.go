// Package request reads a client's messages into batches, classifies them, and tells what a batch does: to its transaction, its
// portals, the settings and other session state. It does not know where a batch runs, and sends nothing.
//
// A batch is the messages that a client sends before it waits for a response: a Query, or
// extended-protocol messages up to a Sync. Each message is tracked in a struct of type step until
// its response arrives. A prepared statement caches its classification (route.Classify), so
// executing it again does not parse the SQL. A batch that is forwarded before it is complete,
// because of a Flush or because it is too long to buffer, goes to the leader.
package request
