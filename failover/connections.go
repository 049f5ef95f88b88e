package failover

import (
	"context"
	"net"
	"sync"
	"time"
)

// connSet tracks this package's open connections to the nodes, so that they can be closed when a
// server starts to reject new connections. A server in smart shutdown keeps serving existing
// connections and waits for them to end. Once they are closed, the server counts as unreachable and
// can finish its shutdown. A connSet is safe for concurrent use.
type connSet struct {
	mu   sync.Mutex
	open map[*trackedConn]struct{}
}

// trackedConn is a connection that removes itself from its connSet when it is closed.
type trackedConn struct {
	net.Conn
	address string
	set     *connSet
}

// Close implements net.Conn.
func (l *trackedConn) Close() error {
	l.set.mu.Lock()
	delete(l.set.open, l)
	l.set.mu.Unlock()
	return l.Conn.Close()
}

// newTrackingDialer returns a dial function whose connections are tracked under the given node address.
func (s *connSet) newTrackingDialer(nodeAddress string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		l := &trackedConn{Conn: conn, address: nodeAddress, set: s}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.open == nil {
			s.open = make(map[*trackedConn]struct{})
		}
		s.open[l] = struct{}{}
		return l, nil
	}
}

// closeConnsToRejectingNodes periodically closes the connections to nodes that reject new connections,
// until ctx ends.
func (r *Runner) closeConnsToRejectingNodes(ctx context.Context) {
	if r.o.Rejects == nil {
		return
	}
	look := time.NewTicker(r.checkInterval())
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-look.C:
		}
		for _, p := range r.allProbes() {
			if r.o.Rejects(p.address) {
				r.conns.closeConnsTo(p.address)
			}
		}
	}
}

func (s *connSet) closeConnsTo(address string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.open {
		if l.address == address {
			delete(s.open, l)
			_ = l.Conn.Close() // the connection's user gets an error
		}
	}
}
