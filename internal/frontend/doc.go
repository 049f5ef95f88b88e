// Package frontend buffers the input and the output of one client connection, as package backend does for a server's. A
// session has a Conn only while it is active. It is used on the session's event loop, and methods that wait need its task.
package frontend
