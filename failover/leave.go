package failover

import (
	"context"
	"net"
	"sync"
	"time"
)

// connSet are the open connections to the nodes. A server that is shut down in the smart way
// waits for them to end, and answers on them as ever; so they are closed when the watcher
// sees that it takes no others (topology.Rejecting). Then it counts as one that does not
// answer, and when it has stopped its followers hear no more from it either.
type connSet struct {
	mu   sync.Mutex
	open map[*trackedConn]struct{}
}

// trackedConn is a connection to a node that is known until it is closed.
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

// dialer opens connections to a node.
func (s *connSet) dialer(to string) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		l := &trackedConn{Conn: conn, address: to, set: s}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.open == nil {
			s.open = make(map[*trackedConn]struct{})
		}
		s.open[l] = struct{}{}
		return l, nil
	}
}

// closeRejectingLoop closes the connections to nodes that take no new ones, until ctx ends.
func (r *Runner) closeRejectingLoop(ctx context.Context) {
	if r.o.Rejects == nil {
		return
	}
	look := time.NewTicker(r.interval())
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-look.C:
		}
		for _, p := range r.allProbes() {
			if r.o.Rejects(p.address) {
				r.conns.closeAll(p.address)
			}
		}
	}
}

func (s *connSet) closeAll(to string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.open {
		if l.address == to {
			delete(s.open, l)
			_ = l.Conn.Close() // whoever uses it finds it closed
		}
	}
}
