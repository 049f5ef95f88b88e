// Package ports finds ports of 127.0.0.1 for servers that must be told theirs before they start.
//
// They lie below the range that outgoing connections take their ports from. So a port is still free
// when its server gets to it, or comes back to it, and no client that dials a dead port connects to
// itself. Another program may still be quicker to take it.
package ports

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
)

// Ports are tried in turn, so that none is given out twice. Each process begins somewhere else.
var (
	startOffset = rand.Uint32()
	tried       atomic.Uint32
)

// Next returns a port that is free. If it finds none, the server's error will say so.
func Next() (port int) {
	const lowest, tries = 15000, 1000
	highest := 32768
	if text, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		_, _ = fmt.Sscan(string(text), &highest)
	}
	if highest < lowest+tries {
		highest = 65536 // an unusual range: no port is outside it that we could take
	}
	for range tries {
		if port = lowest + int((startOffset+tried.Add(1))%uint32(highest-lowest)); Free(port) {
			break
		}
	}
	return port
}

// NextAddress is Next as host:port.
func NextAddress() string { return loopbackAddress(Next()) }

// Free reports whether nobody listens on the port now, by TCP or UDP.
func Free(port int) bool {
	// A child that is forked meanwhile would keep the sockets open for a moment.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	stream, err := net.Listen("tcp4", loopbackAddress(port))
	if err != nil {
		return false
	}
	defer stream.Close()
	packets, err := net.ListenPacket("udp4", loopbackAddress(port))
	return err == nil && packets.Close() == nil
}

func loopbackAddress(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
