package checkout

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Cluster is what the Sources of all sessions use.
type Cluster struct {
	Pool    *pool.Pool
	Board   *topology.Board
	Watcher *lagwatch.Watcher
	Auth    *login.Authenticator
}

// Source says which pooled connections a session may use, and which it prefers.
type Source struct {
	Spec      *Spec
	Home      *backend.Home // see home.go; nil if there is none
	HomeGroup *pool.Group
	Brief     bool // the next connection that the session acquires will be released after one response

	queuedForLeader int32 // index of the leader node while the session waits for a connection to it; otherwise NoNode
	interrupted     func() bool
	cluster         *Cluster
}

// NewSource returns the Source of a client that has not logged in. interrupted reports whether to stop waiting for a connection.
func NewSource(c *Cluster, interrupted func() bool) Source {
	return Source{Spec: emptySpec, queuedForLeader: placement.NoNode, interrupted: interrupted, cluster: c}
}

// WaitsFor reports whether the session is waiting for a connection to a node as the leader.
func (s *Source) WaitsFor(leader int) bool { return int(s.queuedForLeader) == leader }

// WaitsForFormerLeader reports whether the session is waiting for a connection to a node that is no
// longer the leader. Such a wait might never end, and the connection could not be used.
func (s *Source) WaitsForFormerLeader() bool {
	return s.queuedForLeader != placement.NoNode && int(s.queuedForLeader) != s.cluster.Board.View().Leader
}

// MustWaitForLeader reports whether all connections to the leader belong to other sessions.
func (s *Source) MustWaitForLeader(settings *backend.Settings) bool {
	leader := s.cluster.Board.View().Leader
	if leader == topology.NoLeader {
		return true
	}
	request := s.Request(settings)
	return (s.Home == nil || s.Home.Homeless()) && !s.Group(leader).HasRoom(&request)
}

// Group returns the pool's group of connections to a node for the session's database and role.
func (s *Source) Group(node int) *pool.Group {
	a := s.Spec
	for len(a.groups) <= node {
		a.groups = append(a.groups, nil)
	}
	if g := a.groups[node]; g == nil || g.Forgotten() {
		login := &a.Login
		a.groups[node] = s.cluster.Pool.Group(pool.Key{Node: node, Database: login.Database, User: login.User, DBName: login.DBName}, s.cluster.Board.View().Nodes[node].Address)
	}
	return a.groups[node]
}

// Request returns the pool request for the session's next connection.
func (s *Source) Request(settings *backend.Settings) pool.Request {
	a := s.Spec
	return pool.Request{
		Login: a.Login, Fingerprint: a.Fingerprint, Since: a.MinDialTime,
		Interrupted: s.interrupted, Settings: settings, Home: s.Home, HomeIn: s.HomeGroup, Brief: s.Brief,
	}
}
