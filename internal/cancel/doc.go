// Package cancel has the means by which a cancel or a termination reaches a client that no single server process stands for:
// forwarding to other proxies (peers.go), a query in the client's own process (stand_in.go), and calls of pg_cancel_backend
// that the proxy carries out itself (signal.go).
package cancel
