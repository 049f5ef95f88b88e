// Package handshake runs the part of a client's login that precedes authentication: a load balancer's PROXY protocol
// header, TLS, the startup packet and the protocol version ("Start-up" in the PostgreSQL manual). It also limits the clients
// that have not authenticated.
package handshake
