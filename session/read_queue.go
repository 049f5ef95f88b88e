package session

import (
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// queuedRead is a session whose read waits for a connection.
type queuedRead session

// Exists implements pool.Alternative. It reports whether another node could serve the waiting read
// sooner.
func (r *queuedRead) Exists() bool {
	return r.plan.HasLessBusyNode(r.srv.board.View(), topology.Now(), r.checkout.Options.Node, true)
}

// acquireForShortcut acquires a connection for a read that began on the fast path (the shortcut)
// and found no idle connection. It fails with pool.ErrAlternative if another node would serve the
// read sooner.
func (s *session) acquireForShortcut() error {
	r := &s.shortcut.route
	s.checkout.Options = checkout.Options{}
	s.checkout.SetReadOptions(r.node, r.onLeader, r.why, s.req.Conflicted)
	defer s.checkout.ClearReadOptions()
	if s.plan.HasLessBusyNode(s.srv.board.View(), topology.Now(), r.node, false) {
		return pool.ErrAlternative
	}
	conn, group, err := s.checkout.Acquire(r.node, false)
	if err == nil {
		s.setServerConn(conn, group, false)
	}
	return err
}
