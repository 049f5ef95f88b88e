//go:build linux

package reactor

import "net/netip"

// SetRemoteAddr replaces the address that RemoteAddr returns for a TCP connection, for a peer that
// relays another host's connection.
func (c *Conn) SetRemoteAddr(a netip.AddrPort) { c.remote = a }
