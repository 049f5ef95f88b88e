// Package relay runs a request on the connection that a session holds: it sends what package outbound has queued, forwards the
// client's further input, and passes the response to the client. It also runs the proxy's own queries there. It never chooses,
// acquires or releases a connection: a failure is returned as a ConnLostError or a SettingsSyncError.
//
// Server messages are relayed in bulk. The proxy scans the message headers in the buffer and writes
// to the client directly from that buffer. It never parses the rows that it forwards.
package relay
