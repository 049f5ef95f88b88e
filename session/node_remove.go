package session

import "github.com/lsnproxy/lsnproxy/pool"

// Nodes come and go while sessions last (lagwatch.SetNodes). One that was removed is chosen for nothing
// new, as one that is down. What runs there goes on: a transaction to its end, and a session that holds
// something there until it lets go. The pool closes what comes back.

// poolGroup returns the connections to a node for the session's database and user.
func (s *session) poolGroup(node int) *pool.Group {
	a := s.connSpec
	for len(a.groups) <= node {
		a.groups = append(a.groups, nil)
	}
	if g := a.groups[node]; g == nil || g.Forgotten() {
		login := &a.login
		a.groups[node] = s.srv.pool.Group(pool.Key{Node: node, Database: login.Database, User: login.User, DBName: login.DBName}, s.srv.board.View().Nodes[node].Address)
	}
	return a.groups[node]
}

// Forget gives up what is known of a node that was removed, so that its number may be another's. false: there
// are connections to it. It waits for every loop, so it must not be called on one.
func (s *Server) Forget(node int) bool {
	for _, ls := range s.loops {
		forgotten := false
		if ls.loop.Call(func() { forgotten = ls.forgetNode(node) }) && !forgotten {
			return false
		}
	}
	s.rejectedSettings.Range(func(key, _ any) bool {
		if key.(nodeSetting).node == node {
			s.rejectedSettings.Delete(key)
		}
		return true
	})
	return s.pool.Forget(node)
}

// forgetNode does so for one loop. What a session has seen on the node it may remember: whoever has the number next
// was first sampled later, so that the leader tells what covers it, as behind a restart (internal/memory).
func (ls *loopState) forgetNode(node int) bool {
	for x := range ls.sessions {
		if x.serverConn != nil && x.serverConn.Node == node {
			return false
		}
	}
	for x := range ls.sessions {
		if x.lastRoute.node == node {
			x.lastRoute = routeDecision{}
		}
	}
	ls.counts.nodes[node] = nodeCounts{}
	return true
}

// wakeFormerLeaderWaiters has those of one loop's sessions go on who stand in line for a connection to a leader that
// is none any more.
func (ls *loopState) wakeFormerLeaderWaiters() {
	for x := range ls.sessions {
		if x.serverConn == nil && x.waitsForFormerLeader() {
			x.waker().Wake()
		}
	}
}
