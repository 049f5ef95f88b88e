//go:build linux

package reactor

import (
	"time"

	"golang.org/x/sys/unix"
)

// Transfer moves the socket to a new Conn on the same loop, and returns that Conn. For its current
// users, c behaves as if it had been closed, but the peer notices nothing. Transfer returns nil if
// c is closed or detached.
func (c *Conn) Transfer() *Conn {
	l := c.loop
	if c.fd < 0 || l == nil {
		return nil
	}
	next := &Conn{loop: l, fd: c.fd, key: c.key, ready: c.ready, unix: c.unix, tls: c.tls, remote: c.remote}
	l.slots[c.key.slot].conn = next
	if next.tls != nil {
		next.tls.transport.loopConn = next
	}
	c.fd, c.ready, c.tls = -1, 0, nil
	c.resumeAfterClose()
	return next
}

// SetKeepalive replaces the engine's keepalive options for this connection.
func (c *Conn) SetKeepalive(k Keepalive) error {
	if c.unix {
		return nil
	}
	return k.apply(c.fd)
}

// Unacknowledged reports whether the peer's host has acknowledged nothing for the given time,
// although TCP has retransmitted data or repeated a probe. Unlike TCP_USER_TIMEOUT, this is not the
// case for a reachable peer that does not read.
func (c *Conn) Unacknowledged(d time.Duration) bool {
	if c.fd < 0 || c.unix {
		return false
	}
	info, err := unix.GetsockoptTCPInfo(c.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && time.Duration(info.Last_ack_recv)*time.Millisecond >= d && (info.Retransmits > 0 || info.Probes > 1)
}
