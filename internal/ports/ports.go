// Package ports finds free ports on 127.0.0.1 for servers that must know their port before they
// start.
//
// The ports lie below the kernel's ephemeral range. So no outgoing connection takes a port before
// its server starts or restarts, and a client that dials an unused port cannot connect to itself.
// Each process that uses this package reserves its ports in blocks, so that none takes the port of
// another's stopped server. Any other program may still take a port first.
package ports

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
)

const (
	lowest    = 15000
	blockSize = 32
	minBlocks = 32
)

// An allocator returns each port of the blocks that it has reserved at most once.
type allocator struct {
	mu           sync.Mutex
	next, end    int              // the unused part of the latest block
	reservations []net.PacketConn // kept open until the process exits
}

var processPorts allocator

// Next returns a free port. If it finds none it returns a port in use, and the server then fails to
// listen.
func Next() (port int) { return processPorts.nextFree(blockCount()) }

func (a *allocator) nextFree(blocks int) (port int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for range minBlocks * blockSize {
		if a.next == a.end {
			a.next = lowest + a.reserveBlock(blocks)*blockSize
			a.end = a.next + blockSize
		}
		port = a.next
		if a.next++; Free(port) {
			break
		}
	}
	return port
}

// reserveBlock returns the number of a block that no other allocator has, or of any block if none
// is left. The reservation is an abstract Unix socket, because its name is unique in the network
// namespace, as a port is, and disappears with the process.
func (a *allocator) reserveBlock(blocks int) int {
	order := rand.Perm(blocks)
	for _, block := range order {
		if reservation, err := net.ListenPacket("unixgram", "@lsnproxy-ports-"+strconv.Itoa(block)); err == nil {
			a.reservations = append(a.reservations, reservation)
			return block
		}
	}
	return order[0]
}

// blockCount returns how many blocks fit below the kernel's ephemeral range.
func blockCount() int {
	highest := 32768
	if text, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		_, _ = fmt.Sscan(string(text), &highest)
	}
	if highest < lowest+minBlocks*blockSize {
		highest = 65536 // the ephemeral range starts too low to stay below it
	}
	return (highest - lowest) / blockSize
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
