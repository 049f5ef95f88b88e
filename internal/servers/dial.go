package servers

import (
	"cmp"
	"context"
	"net"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/virtualnet"
)

// nextAddressDelay is how long a connection attempt runs alone before the host's next address is
// tried too (RFC 8305).
const nextAddressDelay = 300 * time.Millisecond

// dialer leaves TCP keepalive off, because the event loop configures keepalive when it takes over
// the socket.
var dialer = net.Dialer{KeepAlive: -1}

// dialServer is like net.Dial for the networks tcp and unix, but falls back to a host's last known
// addresses if DNS is slow or fails.
func dialServer(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if network != "tcp" || err != nil {
		return dialer.DialContext(ctx, network, address)
	}
	found, err := LookupHost(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	return dialFirstReachableIP(ctx, found, port)
}

// dialFirstReachableIP tries the IP addresses in overlapping attempts and returns the first connection that
// succeeds. The list must not be empty. If all attempts fail, it returns the error for the first
// address.
func dialFirstReachableIP(ctx context.Context, ips []string, port string) (net.Conn, error) {
	address := net.JoinHostPort(ips[0], port)
	if len(ips) == 1 {
		return virtualnet.Dial(ctx, &dialer, "tcp", address)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var first net.Conn
	var firstErr error
	done := make(chan struct{})
	go func() { // dialFirstReachableIP waits for this goroutine before it returns
		defer close(done)
		if first, firstErr = dialer.DialContext(ctx, "tcp", address); firstErr == nil {
			cancel()
		}
	}()
	select {
	case <-done:
	case <-time.After(nextAddressDelay):
	}
	other, err := dialFirstReachableIP(ctx, ips[1:], port) // fails at once if the first attempt has succeeded
	if err == nil {
		cancel()
	}
	<-done
	if first != nil && other != nil {
		_ = other.Close()
	}
	if c := cmp.Or(first, other); c != nil {
		return c, nil
	}
	return nil, firstErr
}
