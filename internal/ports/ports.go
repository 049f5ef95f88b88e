// Package ports finds free ports on 127.0.0.1 for servers that must know their port before they
// start.
//
// The ports lie below the kernel's ephemeral range. So no outgoing connection takes a port before
// its server starts or restarts, and a client that dials an unused port cannot connect to itself.
// Another program may still take a port first.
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

// Ports are tried in sequence, so that none is returned twice. Each process starts at a random
// offset.
var (
	startOffset = rand.Uint32()
	tried       atomic.Uint32
)

// Next returns a free port. If it finds none it returns a port in use, and the server then fails to
// listen.
func Next() (port int) {
	const lowest, tries = 15000, 1000
	highest := 32768
	if text, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		_, _ = fmt.Sscan(string(text), &highest)
	}
	if highest < lowest+tries {
		highest = 65536 // the ephemeral range starts too low to stay below it
	}
	for range tries {
		if port = lowest + int((startOffset+tried.Add(1))%uint32(highest-lowest)); Free(port) {
			break
		}
	}
	return port
}

// NextAddress returns the result of Next as host:port.
func NextAddress() string { return loopbackAddress(Next()) }

// Free reports whether the port is currently unused for both TCP and UDP.
func Free(port int) bool {
	// Block forks, because a child process would briefly keep the test sockets open.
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
