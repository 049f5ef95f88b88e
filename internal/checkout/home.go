package checkout

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A client receives a process ID at login. It may use the ID to recognize its own notifications, to
// compare it with pg_backend_pid(), or to let another client cancel or terminate it. So while the
// pool has room, each session is assigned one leader connection at login, called its home
// connection. The client receives that connection's process ID, and the session uses that
// connection whenever it is free. If every connection is already assigned, the client receives a
// synthetic ID that no process has, so a signal sent to that ID hits no other session.
//
// If the pool is full of home connections and needs a new connection, it closes an idle one. The
// process ID that its client received then no longer exists. Cancel requests also work for a
// session without a home connection.

// HomeBackend identifies the server process of a home connection.
type HomeBackend struct {
	Pid    uint32
	Node   int
	Opened topology.Instant
}

// HomeBackendOf identifies the process of c.
func HomeBackendOf(c *backend.Conn) HomeBackend {
	return HomeBackend{Pid: c.PID(), Node: c.Node, Opened: c.Opened}
}

// ReleaseHome gives up the session's home connection (the connection whose process ID the
// client received at login), so that other sessions can use it.
func (s *Source) ReleaseHome(pid uint32) {
	if s.Home != nil && !s.Home.Gone.Load() {
		s.Spec.ClosedHomes.Add(pid, time.Now())
		s.Home.Gone.Store(true)
	}
}

// HomeOnLeader returns the session's home connection. It returns nil if there is none, or if it
// leads to a former leader: signals sent on the leader cannot reach that process, and it may never
// respond.
func (s *Source) HomeOnLeader() *backend.Conn {
	if s.Home == nil {
		return nil
	}
	if c := s.Home.Conn(); c != nil && !IsFormerLeader(s.cluster.Board.View(), c.Node) {
		return c
	}
	return nil
}

// IsFormerLeader reports whether a node that was the leader is known to have been replaced.
func IsFormerLeader(v *topology.View, node int) bool {
	n := &v.Nodes[node]
	if v.Leader == topology.NoLeader {
		return n.State == topology.Superseded || n.Role == topology.RoleFollower
	}
	return node != v.Leader && !n.IsSameServer(&v.Nodes[v.Leader])
}

// homeConnTimeout is how long a login waits for a home connection, the leader connection whose
// process ID is sent to the client.
const homeConnTimeout = time.Second

// AssignHome gives the session a home connection, if one is available: a leader connection
// whose process ID is sent to the client. It returns that ID or 0, and an error only if the server refuses the login. lost is
// called, on any event loop, if the server closes the connection while it is idle.
func (k *Checkout) AssignHome(lost func(HomeBackend, bool)) (pid uint32, err error) {
	v := k.Source.cluster.Board.View()
	if v.Leader == topology.NoLeader {
		return pid, nil
	}
	g := k.Source.Group(v.Leader)
	r := k.Source.Request(k.Settings.Current)
	for r.Exclude = k.Source.Spec.ClosedHomes.Recent(time.Now()); !g.HasRoom(&r); r.Exclude = r.Exclude[:len(r.Exclude)-1] {
		if len(r.Exclude) == 0 {
			return pid, nil
		}
	}
	r.Within = homeConnTimeout
	c, err := g.Acquire(k.Client.Waiter.Task, &r)
	switch {
	case errors.Is(err, pool.ErrTimeout), err != nil && clienterr.IsUnreachable(err):
		return pid, nil
	case err != nil:
		return 0, clienterr.FromConnect(err)
	}
	if c.Home() == nil {
		home := HomeBackendOf(c)
		k.Source.Home, k.Source.HomeGroup = &backend.Home{Lost: func(_ uint32, terminated bool) { lost(home, terminated) }}, g
		c.Settle(k.Source.Home)
		pid = c.PID()
	}
	g.Release(c)
	return pid, nil
}
