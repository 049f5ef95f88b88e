package checkout

import (
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clock"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A read that queues for a connection leaves the queue if its plan finds a less busy node.
//
// Reads that run on the leader because no follower can serve them are called fallback reads. The
// pool limits them to a share of the leader's connections.

// Options is the state of a read from the choice of its node until it has a connection.
type Options struct {
	Node int // the node chosen for the read

	// The next two fields apply to the next connection that the session requests from the pool.
	usesShare bool // the connection counts toward the limit on leader connections for reads that no follower can serve
	movable   bool // the read may stop waiting for a connection if another node can serve it sooner

	GiveUp pool.Alternative // if not nil, ends the wait of a request that must not wait for other clients

	PlaceAgain bool      // the read has left a queue, and its node must be chosen again
	queuedAt   time.Time // when the read first began to wait for a connection; zero until it leaves a queue
}

// SetReadOptions sets the options for acquiring the connection of a read that has been placed
// on a node: whether the read may move to another node while it waits, and whether it counts
// toward the limit on reads on the leader. Call ClearReadOptions afterwards.
func (k *Checkout) SetReadOptions(node int, onLeader bool, why placement.Why, conflicted bool) {
	q := &k.Options
	q.Node = node
	q.movable = !onLeader || why.IsFallback() && why != placement.WhyRefused
	// A statement that a follower refused is probably a write, so it is exempt from the limit on
	// reads on the leader. A statement cancelled by a recovery conflict is not exempt.
	// Without followers, the leader is the normal place for reads, and they may use its whole pool.
	q.usesShare = onLeader && why.IsFallback() && (why != placement.WhyRefused || conflicted) && k.Source.cluster.Board.View().Servers() > 1
}

// ClearReadOptions clears the options that apply only while the session acquires a connection for a
// read.
func (k *Checkout) ClearReadOptions() {
	k.Options.movable, k.Options.usesShare = false, false
}

// WithLeaderReadLimit calls the given function, which must begin a transaction on the leader because
// no follower could serve the transaction's read. The connection that the function acquires counts
// toward the limit on leader connections for such reads.
func (k *Checkout) WithLeaderReadLimit(begin func() error) error {
	k.Options.usesShare = true
	defer k.ClearReadOptions()
	return begin()
}

// applyOptions copies a read's queueing options into its pool request. Only GiveUp applies to
// requests marked as Brief, which can use the pool's spare connection.
func (k *Checkout) applyOptions(request *pool.Request) {
	q := &k.Options
	if request.Alternative = q.GiveUp; request.Brief {
		return
	}
	request.Fallback = q.usesShare
	if q.movable {
		request.Alternative, request.QueuedAt = k.LessBusyNode, q.queuedAt
	}
}

// recordAbandonedConnWait checks whether the error means that the read abandoned its wait for a connection
// to try another node. If so, it marks the read to be routed again, and records when the wait
// began. The argument start is that time on the event loop's clock.
func (k *Checkout) recordAbandonedConnWait(err error, start time.Duration) {
	if !errors.Is(err, pool.ErrAlternative) {
		return
	}
	q := &k.Options
	q.PlaceAgain = true
	if q.queuedAt.IsZero() {
		q.queuedAt = clock.Origin.Add(start)
	}
}

// giveUpAt is a pool.Alternative that ends the wait for a connection at a given time.
type giveUpAt topology.Instant

// Exists implements pool.Alternative.
func (t giveUpAt) Exists() bool { return wait.HasPassed(topology.Instant(t)) }

// GiveUpSoon returns an Alternative that leaves time to open a connection, but not to wait for other clients.
func (k *Checkout) GiveUpSoon() pool.Alternative {
	return giveUpAt(wait.After(k.Session.SpareConnTimeout()))
}
