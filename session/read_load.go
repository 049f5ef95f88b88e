package session

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Load affects routing only when the node chosen for a read has no free connection. The read then
// goes to another follower that has replayed enough WAL, or to the leader. If the read has to queue
// for a connection, it periodically looks for such a node, and leaves the queue to be routed again
// when it finds one. The usual rules for freshness and monotonic reads apply to every move.
//
// Reads that run on the leader because no follower can serve them are called fallback reads. The
// pool limits them to a share of the leader's connections.

// readQueue is the state of a read from the choice of its node until it has a connection.
type readQueue struct {
	node     int             // the node chosen for the read
	tried    uint64          // nodes on which the read has failed
	tables   route.Footprint // the tables that the read uses
	stale    bool            // the read may run on any follower, however stale
	fellBack bool            // the statistics already count this read as one that no follower could serve

	// The next two fields apply to the next connection that the session requests from the pool.
	usesShare bool // the connection counts toward the limit on leader connections for reads that no follower can serve
	movable   bool // the read may stop waiting for a connection if another node can serve it sooner

	giveUp pool.Alternative // if not nil, ends the wait of a request that must not wait for other clients (txn_brief.go)

	// placeAgain is set when the read has stopped waiting for a connection, and the caller must
	// choose a node again. The other fields of this struct are then kept; otherwise they are reset
	// before a node is chosen.
	placeAgain  bool
	queuedAt    time.Time    // when the read first began to wait for a connection; zero until it abandons such a wait
	levelPos    lsn.Position // the WAL position that the consistency level required when the read arrived
	hasLevelPos bool
}

// hasAbandonedWait reports whether the read has abandoned a wait for a connection in order to try
// another node.
func (q *readQueue) hasAbandonedWait() bool { return !q.queuedAt.IsZero() }

// resetForNodeChoice initializes q before a node is chosen for a read. It keeps the earlier state if
// the read has just abandoned a wait for a connection.
func (q *readQueue) resetForNodeChoice(tried uint64, tables *route.Footprint) {
	if !q.placeAgain {
		*q = readQueue{}
	}
	q.placeAgain, q.tried, q.tables = false, tried, *tables
}

// setReadAcquireOptions sets the options for acquiring the connection of a read with the routing
// decision r: whether the read may move to another node while it waits, and whether it counts
// toward the limit on reads on the leader. Call clearReadAcquireOptions afterwards.
func (s *session) setReadAcquireOptions(r *routeDecision) {
	q := &s.readQueue
	q.node, q.stale = r.node, r.why == placement.WhyStale
	q.movable = !r.onLeader || r.why.IsFallback() && r.why != placement.WhyRefused
	// A statement that a follower refused is probably a write, so it is exempt from the limit on
	// reads on the leader. A statement cancelled by a recovery conflict is not exempt.
	q.usesShare = r.onLeader && r.why.IsFallback() && (r.why != placement.WhyRefused || s.readConflicted) && s.hasFollowerNodes()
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

// hasFollowerNodes reports whether any server besides the leader is configured. If not, the leader
// is the normal place for reads, and they may use its whole pool.
func (s *session) hasFollowerNodes() bool { return s.srv.board.View().Servers() > 1 }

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
	if !q.hasAbandonedWait() {
		q.queuedAt = time.Now().Add(-s.loop.Since(start))
	}
}

// queuedRead is a session whose read waits for a connection.
type queuedRead session

// Exists implements pool.Alternative. It reports whether another node could serve the waiting read
// sooner.
func (r *queuedRead) Exists() bool {
	s := (*session)(r)
	load := s.poolLoad(s.readQueue.node)
	return load.Free < 0 && s.hasLessBusyNode(load, true) // if Free >= 0, the read is about to get a connection on this node
}

// hasLessBusyNode reports whether another node would serve a read sooner than the chosen node, which has
// no free connection.
func (s *session) hasLessBusyNode(load placement.Load, hasWaited bool) bool {
	v, q := s.srv.board.View(), &s.readQueue
	req := s.routingInputForRead(v, q.tried, lsn.Position{})
	req.Need = s.requiredPos
	if q.stale {
		req = s.routingInputForStaleRead(q.tried)
	}
	return s.findLessBusyNode(v, &req, q.node, load, hasWaited).node != noNode
}

// acquireForShortcut acquires a connection for a read that began on the fast path (the shortcut)
// and found no idle connection. It fails with pool.ErrAlternative if another node would serve the
// read sooner.
func (s *session) acquireForShortcut() error {
	r := &s.shortcut.route
	s.readQueue = readQueue{tables: s.shortcut.request.class.Footprint}
	s.setReadAcquireOptions(r)
	defer s.clearReadAcquireOptions()
	if load := s.poolLoad(r.node); load.Free <= 0 && s.hasLessBusyNode(load, false) {
		return pool.ErrAlternative
	}
	conn, group, err := s.acquireConn(r.node, false)
	if err == nil {
		s.setServerConn(conn, group, false)
	}
	return err
}

// poolLoad returns the load of the connection pool that this session's reads use on the given node.
func (s *session) poolLoad(node int) placement.Load {
	if node == s.srv.board.View().Leader {
		return placement.Load(s.poolGroup(node).FallbackLoad())
	}
	return placement.Load(s.poolGroup(node).Load())
}

// shouldConsiderPoolLoad reports whether pool load should affect the choice of a node. Load is irrelevant if
// no connection will be acquired: in a dry-run simulation, or if the session already holds a
// connection.
func (s *session) shouldConsiderPoolLoad() bool { return s.client != nil && s.serverConn == nil }

// alternativeNode is the result of a search for another node for a read whose chosen node has no free
// connection.
type alternativeNode struct {
	node int // a follower, the leader, or noNode
	// The field behind is true if some follower has a free connection, but is not known to have
	// replayed enough WAL. In that case the field full lists the followers without a free
	// connection, as bits 1<<ID.
	behind bool
	full   uint64
}

// findLessBusyNode looks for another node for a read whose current node has no free connection. It may
// lower req.Need to the WAL position that the read's tables require. It never waits.
//
// Leaving a follower may require a health check of that follower. So as long as the current node's
// queue is advancing, the read moves only if no such check is needed or the other follower is far
// less busy. In that situation it never moves to the leader or to a follower of weight 0.
func (s *session) findLessBusyNode(v *topology.View, req *placement.Ask, current int, load placement.Load, hasWaited bool) alternativeNode {
	urgent := hasWaited || load.IsSlow()
	full, anyHasRoom := placement.FullFollowers(v, *req, s.poolLoad)
	if !anyHasRoom && !urgent {
		return alternativeNode{node: noNode}
	}
	node, hasRoom := placement.PickByLoad(v, *req, current, s.poolLoad)
	if !hasRoom && s.policy.Remembers() && !req.Need.IsZero() {
		req.Need, _ = s.requiredPositionForTables(req.Need, &s.readQueue.tables)
		node, hasRoom = placement.PickByLoad(v, *req, current, s.poolLoad)
	}
	switch {
	case hasRoom && urgent:
		return alternativeNode{node: node}
	case hasRoom && v.Nodes[node].Share > 0 && (!s.wouldSwitchFollower(node) || s.poolLoad(node).IsMuchLighterThan(load)):
		return alternativeNode{node: node}
	case hasRoom:
		return alternativeNode{node: noNode}
	case anyHasRoom:
		s.srv.watcher.Want(req.Need)
	}
	if urgent && current != v.Leader && s.mayOverflowToLeader(v, req.Tried) {
		node = v.Leader
	}
	return alternativeNode{node: node, behind: anyHasRoom && urgent, full: full}
}

// mayOverflowToLeader reports whether the leader may serve the read now because the followers are busy.
func (s *session) mayOverflowToLeader(v *topology.View, tried uint64) bool {
	if s.readOnly || !s.policy.AllowsOverflow() || v.Leader == topology.NoLeader || tried&(1<<uint(v.Leader)) != 0 {
		return false
	}
	_, hasLease := s.srv.leaderEpochIfWritable(v.Leader)
	return hasLease && s.poolGroup(v.Leader).HasRoomForOverflow()
}

// rerouteIfFollowerPoolFull returns the routing decision d, or a better one if the chosen follower has no
// free connection. It chooses the leader only if the followers are busy. It may lower req.Need to
// the WAL position that the read's tables require.
//
// If mayWait is true and a follower with a free connection is about to catch up, rerouteIfFollowerPoolFull
// waits briefly for that follower. The second result is then true, and the caller must start over
// with the current cluster snapshot.
func (s *session) rerouteIfFollowerPoolFull(v *topology.View, req *placement.Ask, d placement.Decision, mayWait bool) (_ placement.Decision, waited bool) {
	load := s.poolLoad(d.Node)
	if load.Free > 0 {
		return d, false
	}
	r := s.findLessBusyNode(v, req, d.Node, load, s.readQueue.hasAbandonedWait())
	others := *req
	others.Tried |= r.full
	switch {
	case r.behind && mayWait && placement.AnyFollowerReplaysWithin(v, others, placement.ShortWait):
		need := lagwatch.Need{Followers: true, Node: noNode, Next: true}
		ask := others // a copy, so that only this case allocates
		s.awaitClusterState(need, func(v *topology.View) bool { return !placement.Pick(v, ask).Wait }, time.Now().Add(placement.ShortWait))
		return d, true
	case r.node == noNode:
		return d, false
	case r.node == v.Leader:
		return placement.Decision{Node: r.node, Why: placement.WhyFollowersBusy}, false
	case r.node == req.Stay:
		return placement.Decision{Node: r.node, Why: placement.WhySameFollower}, false
	default:
		return placement.Decision{Node: r.node, Why: placement.WhyLessLoaded}, false
	}
}

// routingInputForStaleRead returns the input to placement.Pick for a read that any follower may serve.
func (s *session) routingInputForStaleRead(tried uint64) placement.Ask {
	return placement.Ask{Stay: s.tokenState.PendingNode(), Tried: tried, Turn: s.followerSeed, Stale: true}
}

// pickStaleFollower chooses a follower for a read that any follower may serve. It returns noNode if
// there is none.
func (s *session) pickStaleFollower(tried uint64) int {
	v, req := s.srv.board.View(), s.routingInputForStaleRead(tried)
	d := placement.Pick(v, req)
	if d.Wait || d.Why == placement.WhyNoFollower {
		return noNode
	}
	if s.shouldConsiderPoolLoad() && s.poolLoad(d.Node).Free <= 0 {
		if node, _ := placement.PickByLoad(v, req, d.Node, s.poolLoad); node != noNode {
			return node
		}
	}
	return d.Node
}

// requiredPositionAtArrival returns the WAL position that the session's consistency level requires. A
// read that is routed again after waiting for a connection keeps its earlier position. Otherwise
// new commits could keep the read from ever moving to a follower.
func (s *session) requiredPositionAtArrival(deadline time.Time) (lsn.Position, bool) {
	q := &s.readQueue
	if !q.hasAbandonedWait() || !q.hasLevelPos {
		q.levelPos, q.hasLevelPos = s.positionRequiredByLevel(deadline)
	}
	return q.levelPos, q.hasLevelPos
}

// countFallback counts a read that no follower could serve. A read that is routed again after
// waiting for a connection is counted only once.
func (s *session) countFallback(f placement.Fallback, why placement.Why) {
	if !s.readQueue.fellBack || !s.readQueue.hasAbandonedWait() {
		s.loopState.counts.fallbacks[f][why]++
	}
	s.readQueue.fellBack = true
}
