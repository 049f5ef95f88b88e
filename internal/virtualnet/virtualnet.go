// Package virtualnet lets a test run the proxy on the virtual clock of testing/synctest. That clock
// stands still while a goroutine waits in the kernel, so the test takes over every wait for a socket.
package virtualnet

import (
	"context"
	"net"
	"time"
)

// Active is nil except in such a test, which sets it before it starts the proxy.
var Active Network

// Network provides real sockets whose users wait outside the kernel.
type Network interface {
	Dial(ctx context.Context, address string) (net.Conn, error)
	// AwaitInput blocks until fd is readable or the deadline, if it is not zero, has passed.
	AwaitInput(fd int, deadline time.Time)
	// Notify reports that a descriptor may have become ready.
	Notify()
	// Quiet returns the time since data last arrived on a socket from Dial.
	Quiet(fd int) time.Duration
}

// Dial connects through the Active network if there is one, and otherwise with d.
func Dial(ctx context.Context, d *net.Dialer, network, address string) (net.Conn, error) {
	if Active != nil {
		return Active.Dial(ctx, address)
	}
	return d.DialContext(ctx, network, address)
}
