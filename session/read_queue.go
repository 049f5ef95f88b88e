package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A read that queues for a connection leaves the queue if its plan finds a less busy node.
//
// Reads that run on the leader because no follower can serve them are called fallback reads. The
// pool limits them to a share of the leader's connections.

// readQueue is the state of a read from the choice of its node until it has a connection.
type readQueue struct {
	node int // the node chosen for the read

	// The next two fields apply to the next connection that the session requests from the pool.
	usesShare bool // the connection counts toward the limit on leader connections for reads that no follower can serve
	movable   bool // the read may stop waiting for a connection if another node can serve it sooner

	giveUp pool.Alternative // if not nil, ends the wait of a request that must not wait for other clients (txn_brief.go)

	placeAgain bool      // the read has left a queue, and its node must be chosen again
	queuedAt   time.Time // when the read first began to wait for a connection; zero until it leaves a queue
}

// setReadAcquireOptions sets the options for acquiring the connection of a read with the routing
// decision r: whether the read may move to another node while it waits, and whether it counts
// toward the limit on reads on the leader. Call clearReadAcquireOptions afterwards.
func (s *session) setReadAcquireOptions(r *routeDecision) {
	q := &s.readQueue
	q.node = r.node
	q.movable = !r.onLeader || r.why.IsFallback() && r.why != placement.WhyRefused
	// A statement that a follower refused is probably a write, so it is exempt from the limit on
	// reads on the leader. A statement cancelled by a recovery conflict is not exempt.
	// Without followers, the leader is the normal place for reads, and they may use its whole pool.
	q.usesShare = r.onLeader && r.why.IsFallback() && (r.why != placement.WhyRefused || s.readConflicted) && s.srv.board.View().Servers() > 1
}

// clearReadAcquireOptions clears the options that apply only while the session acquires a connection for a
// read.
func (s *session) clearReadAcquireOptions() {
	s.readQueue.movable, s.readQueue.usesShare = false, false
}

// withLeaderReadLimit calls the given function, which must begin a transaction on the leader because
// no follower could serve the transaction's read. The connection that the function acquires counts
// toward the limit on leader connections for such reads.
func (s *session) withLeaderReadLimit(begin func() error) error {
	s.readQueue.usesShare = true
	defer s.clearReadAcquireOptions()
	return begin()
}

// applyReadAcquireOptions copies a read's queueing options into its pool request. Only giveUp applies to
// requests marked as Brief, which can use the pool's spare connection.
func (s *session) applyReadAcquireOptions(request *pool.Request) {
	if s.requestState == nil {
		return
	}
	q := &s.readQueue
	if request.Alternative = q.giveUp; request.Brief {
		return
	}
	request.Fallback = q.usesShare
	if q.movable {
		request.Alternative, request.QueuedAt = (*queuedRead)(s), q.queuedAt
	}
}

// recordAbandonedConnWait checks whether the error means that the read abandoned its wait for a connection
// to try another node. If so, it marks the read to be routed again, and records when the wait
// began. The argument start is that time on the event loop's clock.
func (s *session) recordAbandonedConnWait(err error, start time.Duration) {
	if !errors.Is(err, pool.ErrAlternative) {
		return
	}
	q := &s.readQueue
	q.placeAgain = true
	if q.queuedAt.IsZero() {
		q.queuedAt = time.Now().Add(-s.loop.Since(start))
	}
}

// queuedRead is a session whose read waits for a connection.
type queuedRead session

// Exists implements pool.Alternative. It reports whether another node could serve the waiting read
// sooner.
func (r *queuedRead) Exists() bool {
	return r.plan.HasLessBusyNode(r.srv.board.View(), topology.Now(), r.readQueue.node, true)
}

// acquireForShortcut acquires a connection for a read that began on the fast path (the shortcut)
// and found no idle connection. It fails with pool.ErrAlternative if another node would serve the
// read sooner.
func (s *session) acquireForShortcut() error {
	r := &s.shortcut.route
	s.readQueue = readQueue{}
	s.setReadAcquireOptions(r)
	defer s.clearReadAcquireOptions()
	if s.plan.HasLessBusyNode(s.srv.board.View(), topology.Now(), r.node, false) {
		return pool.ErrAlternative
	}
	conn, group, err := s.acquireConn(r.node, false)
	if err == nil {
		s.setServerConn(conn, group, false)
	}
	return err
}
