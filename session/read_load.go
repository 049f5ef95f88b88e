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

// Load matters only when the node chosen for a read has no free connection. The read then goes to
// another follower that is fresh enough, or overflows to the leader (findRelief). If it has to
// queue, it repeats that search periodically, and leaves the queue to be placed again when the
// search succeeds. Every move goes through chooseFollower, so the usual rules for freshness and
// monotonic reads apply.
//
// A read that runs on the leader for lack of a follower is a fallback request for the pool, which
// limits those to a share of the leader's connections.

// readQueue is the state of a read from its placement until it has a connection.
type readQueue struct {
	node     int             // the node that the read was placed on
	tried    uint64          // nodes on which the read has failed
	tables   route.Footprint // the tables that the read uses
	stale    bool            // the read may run on any follower, however stale
	fellBack bool            // the read has been counted as a fallback

	// These fields apply to the next call of acquireConn.
	usesShare bool // the connection counts toward the leader's share for fallback reads
	movable   bool // the read may leave the queue, with pool.ErrAlternative

	// When the read leaves a queue, placeAgain is set and the caller must place it again. That
	// placement keeps the remaining fields; every other placement begins with a new readQueue.
	placeAgain  bool
	queuedAt    time.Time    // when the read first began to wait; zero if it has not left a queue
	levelPos    lsn.Position // the position that the level required when the read arrived
	hasLevelPos bool
}

// hasLeftQueue reports whether the read has waited for a connection, and left to be placed again.
func (q *readQueue) hasLeftQueue() bool { return !q.queuedAt.IsZero() }

// beginPlacement prepares q for the placement of a read.
func (q *readQueue) beginPlacement(tried uint64, tables *route.Footprint) {
	if !q.placeAgain {
		*q = readQueue{}
	}
	q.placeAgain, q.tried, q.tables = false, tried, *tables
}

// beginReadAcquire makes acquireConn treat its requests as those of the read placed by r, until
// endReadAcquire.
func (s *session) beginReadAcquire(r *routeDecision) {
	q := &s.readQueue
	q.node, q.stale = r.node, r.why == placement.WhyStale
	q.movable = !r.onLeader || r.why.IsFallback() && r.why != placement.WhyRefused
	// A refused statement is probably a write, unless a recovery conflict was the cause.
	q.usesShare = r.onLeader && r.why.IsFallback() && (r.why != placement.WhyRefused || s.readConflicted) && s.hasFollowerNodes()
}

// endReadAcquire ends the effect of beginReadAcquire and withFallbackShare.
func (s *session) endReadAcquire() { s.readQueue.movable, s.readQueue.usesShare = false, false }

// withFallbackShare calls begin, which begins a transaction on the leader because a follower could
// not serve its read, and counts the connection toward the leader's share for fallback reads.
func (s *session) withFallbackShare(begin func() error) error {
	s.readQueue.usesShare = true
	defer s.endReadAcquire()
	return begin()
}

// hasFollowerNodes reports whether any server besides the leader is configured. If not, the leader
// is the normal place for reads, and they may use its whole pool.
func (s *session) hasFollowerNodes() bool { return s.srv.board.View().Servers() > 1 }

// addReadQueueTo completes the pool request of a read. A brief request needs neither the share nor
// an alternative, because it can use the pool's spare connection.
func (s *session) addReadQueueTo(request *pool.Request) {
	if s.requestState == nil || request.Brief {
		return
	}
	q := &s.readQueue
	request.Fallback = q.usesShare
	if q.movable {
		request.Alternative, request.QueuedAt = (*queuedRead)(s), q.queuedAt
	}
}

// recordQueueExit prepares the next placement if err says that the read has left the queue that it
// joined at the loop's clock value start.
func (s *session) recordQueueExit(err error, start time.Duration) {
	if !errors.Is(err, pool.ErrAlternative) {
		return
	}
	q := &s.readQueue
	q.placeAgain = true
	if !q.hasLeftQueue() {
		q.queuedAt = time.Now().Add(-s.loop.Since(start))
	}
}

// queuedRead is a session whose read waits for a connection.
type queuedRead session

// Exists implements pool.Alternative.
func (r *queuedRead) Exists() bool {
	s := (*session)(r)
	load := s.poolLoad(s.readQueue.node)
	return load.Free < 0 && s.hasRelief(load, true) // otherwise a connection is on its way
}

// hasRelief reports whether a read that has been placed on a full node should be placed again.
func (s *session) hasRelief(load placement.Load, hasWaited bool) bool {
	v, q := s.srv.board.View(), &s.readQueue
	req := s.placementRequest(v, q.tried, lsn.Position{})
	req.Need = s.requiredPos
	if q.stale {
		req = s.staleRequest(q.tried)
	}
	return s.findRelief(v, &req, q.node, load, hasWaited).node != noNode
}

// acquireForShortcut acquires a connection for a shortcut read that found none idle. It fails with
// pool.ErrAlternative if the read should be placed again.
func (s *session) acquireForShortcut() error {
	r := &s.shortcut.route
	s.readQueue = readQueue{tables: s.shortcut.request.class.Footprint}
	s.beginReadAcquire(r)
	defer s.endReadAcquire()
	if load := s.poolLoad(r.node); load.Free <= 0 && s.hasRelief(load, false) {
		return pool.ErrAlternative
	}
	conn, group, err := s.acquireConn(r.node, false)
	if err == nil {
		s.holdConn(conn, group, false)
	}
	return err
}

// poolLoad returns the load that a read of this session finds on node.
func (s *session) poolLoad(node int) placement.Load {
	if node == s.srv.board.View().Leader {
		return placement.Load(s.poolGroup(node).FallbackLoad())
	}
	return placement.Load(s.poolGroup(node).Load())
}

// considersLoad reports whether the session places a read for which it will acquire a connection.
// That is not so in a dry run, or for a transaction that already has one.
func (s *session) considersLoad() bool { return s.client != nil && s.serverConn == nil }

// relief is a node that would serve a read sooner than the full node that it was placed on.
type relief struct {
	node int // a follower, the leader, or noNode
	// behind is set if a follower has a free connection, but is not known to be fresh enough. full
	// then holds the followers without a free connection, as bits 1<<ID.
	behind bool
	full   uint64
}

// findRelief looks for another node for a read whose node, current, is full and has the given load.
// It may lower req.Need to what the read's tables require. It never waits.
//
// Leaving a follower costs a sample of that follower. So while the queue of current is moving, the
// read moves only if that is free or the other follower is far less busy, and never to the leader or
// to a follower of weight 0.
func (s *session) findRelief(v *topology.View, req *placement.Ask, current int, load placement.Load, hasWaited bool) relief {
	urgent := hasWaited || load.IsSlow()
	full, anyHasRoom := placement.FullFollowers(v, *req, s.poolLoad)
	if !anyHasRoom && !urgent {
		return relief{node: noNode}
	}
	node, hasRoom := placement.PickByLoad(v, *req, current, s.poolLoad)
	if !hasRoom && s.policy.Remembers() && !req.Need.IsZero() {
		req.Need, _ = s.positionForTables(req.Need, &s.readQueue.tables)
		node, hasRoom = placement.PickByLoad(v, *req, current, s.poolLoad)
	}
	switch {
	case hasRoom && urgent:
		return relief{node: node}
	case hasRoom && v.Nodes[node].Share > 0 && (!s.switchesFollower(node) || s.poolLoad(node).IsMuchLighterThan(load)):
		return relief{node: node}
	case hasRoom:
		return relief{node: noNode}
	case anyHasRoom:
		s.srv.watcher.Want(req.Need)
	}
	if urgent && current != v.Leader && s.mayOverflow(v, req.Tried) {
		node = v.Leader
	}
	return relief{node: node, behind: anyHasRoom && urgent, full: full}
}

// mayOverflow reports whether the leader may serve the read now because the followers are busy.
func (s *session) mayOverflow(v *topology.View, tried uint64) bool {
	if s.readOnly || !s.policy.AllowsOverflow() || v.Leader == topology.NoLeader || tried&(1<<uint(v.Leader)) != 0 {
		return false
	}
	_, hasLease := s.srv.writableEpoch(v.Leader)
	return hasLease && s.poolGroup(v.Leader).HasRoomForOverflow()
}

// avoidFullFollower returns d, or a better decision if the follower of d has no free connection.
// The result is the leader only with the reason WhyFollowersBusy. It may lower req.Need like
// findRelief. If mayWait is set and a follower with a free connection is about to catch up, it
// waits briefly for that and returns waited, and the caller must start over with the current View.
func (s *session) avoidFullFollower(v *topology.View, req *placement.Ask, d placement.Decision, mayWait bool) (_ placement.Decision, waited bool) {
	load := s.poolLoad(d.Node)
	if load.Free > 0 {
		return d, false
	}
	r := s.findRelief(v, req, d.Node, load, s.readQueue.hasLeftQueue())
	others := *req
	others.Tried |= r.full
	switch {
	case r.behind && mayWait && placement.ReplaysWithin(v, others, placement.ShortWait):
		need := lagwatch.Need{Followers: true, Node: noNode, Next: true}
		ask := others // a copy, so that only this case allocates
		s.awaitView(need, func(v *topology.View) bool { return !placement.Pick(v, ask).Wait }, time.Now().Add(placement.ShortWait))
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

// staleRequest returns the input to placement.Pick for a read that any follower may serve.
func (s *session) staleRequest(tried uint64) placement.Ask {
	return placement.Ask{Stay: s.tokenState.PendingNode(), Tried: tried, Turn: s.followerSeed, Stale: true}
}

// pickStaleFollower chooses a follower for a read that any follower may serve. It returns noNode if
// there is none.
func (s *session) pickStaleFollower(tried uint64) int {
	v, req := s.srv.board.View(), s.staleRequest(tried)
	d := placement.Pick(v, req)
	if d.Wait || d.Why == placement.WhyNoFollower {
		return noNode
	}
	if s.considersLoad() && s.poolLoad(d.Node).Free <= 0 {
		if node, _ := placement.PickByLoad(v, req, d.Node, s.poolLoad); node != noNode {
			return node
		}
	}
	return d.Node
}

// levelPositionAtArrival is like positionRequiredByLevel, but a read that has left a queue keeps its earlier
// result. Otherwise new commits could keep the read from ever moving to a follower.
func (s *session) levelPositionAtArrival(deadline time.Time) (lsn.Position, bool) {
	q := &s.readQueue
	if !q.hasLeftQueue() || !q.hasLevelPos {
		q.levelPos, q.hasLevelPos = s.positionRequiredByLevel(deadline)
	}
	return q.levelPos, q.hasLevelPos
}

// countFallback counts a read's fallback, but only once if the read is placed again after a wait.
func (s *session) countFallback(f placement.Fallback, why placement.Why) {
	if !s.readQueue.fellBack || !s.readQueue.hasLeftQueue() {
		s.loopState.counts.fallbacks[f][why]++
	}
	s.readQueue.fellBack = true
}
