package token

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Shared is what the Trackers of all sessions use. It is safe for concurrent use.
type Shared struct {
	Board          *topology.Board
	Watcher        *lagwatch.Watcher
	Acked          *memory.AckedCommits
	Counters       *stats.Counters
	LeaderSnapshot leaderSnapshotCache
}

// Options are the parts of the proxy's configuration that a Tracker uses; see session.Options.
type Options struct {
	LeaderWait        time.Duration
	VisibilityTimeout time.Duration
	IgnorePositions   bool
}

// Session is what a Tracker asks of its session and of the proxy.
type Session interface {
	Policy() *placement.Policy // of the current batch
	Waiter() *wait.Waiter
	Options() Options
	HasWriteLease(node int) bool
	IsFormerSystem(id uint64) bool // a cutover has left the cluster with this system identifier
	MustStop() bool                // a waiting request must fail, because the proxy is shutting down
}

// Tracker has the record of one session's writes and reads that its later reads must see.
type Tracker struct {
	Memory       memory.Memory
	FollowerRead memory.FollowerRead // the last read on a follower since the session last used the leader
	TracksReads  bool                // later reads must see at least what the current read sees

	ackAfter topology.Instant // see announce.go; 0 if a commit need not be delayed
	shared   *Shared
	session  Session
}

// New returns the Tracker of a new session.
func New(shared *Shared, s Session) Tracker {
	t := Tracker{TracksReads: true, shared: shared, session: s}
	t.Clear()
	return t
}

// Clear forgets all writes and reads.
func (t *Tracker) Clear() { t.Memory, t.FollowerRead = memory.New(), memory.NewFollowerRead() }

// Text returns the token as the client sees it, or "" if the session has none.
func (t *Tracker) Text() string {
	if t.Memory.Token().IsZero() {
		return ""
	}
	return t.shared.Board.View().Token(t.Memory.Token()).String()
}

// RecordLeaderRead records that the session has just read on the leader.
func (t *Tracker) RecordLeaderRead(node int) {
	t.Memory.RecordRead(node, t.shared.Board.View().TimelineOf(node), topology.Now())
}

// RecordFollowerRead records that the session has just read from a follower. The argument xmax
// comes from the follower's MVCC snapshot, and is 0 if the snapshot was not fetched.
func (t *Tracker) RecordFollowerRead(node int, xmax uint64) {
	now := topology.Now()
	t.Memory.RecordRead(node, 0, now)
	t.FollowerRead.Record(node, now, xmax)
}

// RecordWrite records a commit that node has just acknowledged, without its LSN. The LSN is
// determined later, when it is needed.
func (t *Tracker) RecordWrite(node int) {
	timeline, now := t.shared.Board.View().TimelineOf(node), topology.Now()
	t.Memory.RecordPendingWrite(node, timeline, now)
	t.shared.Acked.RecordCommitWithUnknownLSN(timeline, now)
	t.scheduleAckDelay()
}

// RecordCommit records a commit, with the insert LSN that its connection has reported afterwards.
func (t *Tracker) RecordCommit(node int, at lsn.LSN) {
	v := t.shared.Board.View()
	if !isPlausibleCommitLSN(at, v.Nodes[node].Position.LSN) { // take the position from the leader's next health check
		t.RecordWrite(node)
		t.Resolve(wait.After(t.session.Options().LeaderWait))
		return
	}
	written := lsn.Position{Timeline: v.TimelineOf(node), LSN: lsn.Normalize(at, v.Segment)}
	t.Memory.RecordCommit(v, written)
	t.shared.Acked.RecordCommit(written)
	t.scheduleAckDelay()
}

// maxUnverifiedAdvance is how far a commit's LSN may be beyond the leader's last health check before
// the proxy waits for the next one. A leader rarely writes that much WAL between two checks.
const maxUnverifiedAdvance = 64 << 20

// isPlausibleCommitLSN reports whether the proxy may trust a commit LSN that it fetched on a client's
// connection, given the LSN at the leader's last health check. All sessions wait for the highest such
// LSN, and a failover compares the followers with it, so one wrong value would stop both for good.
func isPlausibleCommitLSN(at, sampled lsn.LSN) bool {
	return at != 0 && at <= sampled+maxUnverifiedAdvance
}

// RecordNotification records the commit that caused a NOTIFY message from the leader, before the client receives
// the message. The client may react over any connection, and must then see that commit.
func (t *Tracker) RecordNotification(node int) {
	t.RecordLeaderRead(node)
	t.shared.Acked.RecordExternalCommits(topology.Now())
	t.scheduleAckDelay()
}

// Resolve advances the session's token to cover the reads and writes whose
// LSNs are not known yet. It waits for health checks of the nodes if necessary, and returns false
// if the LSNs cannot be determined by the deadline.
func (t *Tracker) Resolve(deadline topology.Instant) bool {
	m := &t.Memory
	return m.IsResolved() ||
		t.session.Waiter().ForView(lagwatch.Need{Leader: true, Node: m.PendingNode(), Next: true}, m.PendingResolvedPredicate(), deadline) && m.ResolvePending(t.shared.Board.View(), t.IsReported())
}

// ResolveDespiteCancel is for a wait after a completed statement. A cancel is then meant for a later one.
func (t *Tracker) ResolveDespiteCancel() {
	deadline, cancelled := wait.After(t.session.Options().LeaderWait), false
	for again := true; again; {
		cancelled, t.session.Waiter().Cancelled = cancelled || t.session.Waiter().Cancelled, false
		again = !t.Resolve(deadline) && t.session.Waiter().Cancelled
	}
	t.session.Waiter().Cancelled = t.session.Waiter().Cancelled || cancelled
}

// IsReported reports whether tokens are sent to the client.
func (t *Tracker) IsReported() bool { return t.session.Policy().Delivery != placement.DeliverOff }
