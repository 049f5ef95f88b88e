// Package outbound writes the messages that a session sends to its server connection. It replaces the client's statement names
// with those that sessions share, and inserts what the connection lacks: the session's settings, and its prepared statements.
// It only appends to the request's exchange; package relay sends the result.
package outbound
