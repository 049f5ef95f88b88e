package readplan

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Once the proxy has decoded the leader's WAL up to a read's required position, it lowers that position to the last
// earlier commit that changed one of the read's tables. A follower that has replayed that commit returns what the leader
// would have returned at the original position. The session's token is not lowered, so a later read of another table
// still requires the original position.

const (
	// streamTimeout limits how long a read waits for the WAL stream. A commit arrives on the stream at about the time when
	// it is acknowledged, so the timeout only covers scheduling and a flush.
	streamTimeout = 20 * time.Millisecond
	// maxStreamLag is the largest lag of the WAL stream, in bytes, at which a read still waits for it.
	maxStreamLag = 4 << 20
)

// tableRequirement is a required position with the result of lowering it. The result is kept, because a later commit on
// the same tables would raise it again.
type tableRequirement struct {
	full, lowered lsn.Position
	decided       bool
	fromStream    bool // the WAL stream has provided lowered

	awaited     bool
	decodedThen lsn.Position // the stream's position when the wait began
	stalledAt   topology.Instant
}

// lowerToTables lowers a position to what the read's tables require. It returns false if the read must first wait for the
// WAL stream.
func (p *Plan) lowerToTables(need *lsn.Position, now topology.Instant) bool {
	t := &p.tables
	if t.full != *need {
		*t = tableRequirement{full: *need}
	}
	if !t.decided {
		if t.lowered, t.fromStream = p.read.Cluster.PositionForTables(*need, &p.read.Tables); !t.fromStream && p.awaitStream(now) {
			return false
		}
		t.decided = true
	}
	*need = t.lowered
	return true
}

// awaitStream reports whether to wait for the WAL stream, which has not reached the required position. Reads stop waiting
// for a stream that has made no progress during a whole wait.
func (p *Plan) awaitStream(now topology.Instant) bool {
	t, stalled := &p.tables, &p.read.Shared.streamStalledLSN
	decoded, _ := p.read.Cluster.Stream()
	if t.awaited {
		if decoded == t.decodedThen && now >= t.stalledAt {
			stalled.Store(uint64(decoded.LSN))
		}
		return false
	}
	if decoded.Timeline != t.full.Timeline || t.full.LSN > decoded.LSN+maxStreamLag || uint64(decoded.LSN) == stalled.Load() {
		return false
	}
	t.awaited, t.decodedThen, t.stalledAt = true, decoded, after(now, streamTimeout)
	// The stream carries only flushed WAL, and the position may lie in the unflushed WAL of an open transaction.
	p.wait = Wait{Kind: ForStream, Until: min(t.stalledAt, p.sampleDeadline()), Need: lagwatch.Need{Node: noNode, Position: t.full, Flush: true}}
	return true
}

// followersLackKnownCommit reports whether the read will run on the leader, because no follower will soon have replayed a
// commit on its tables that the proxy already knows. If so, that commit becomes the required position.
func (p *Plan) followersLackKnownCommit(v *topology.View, now topology.Instant) bool {
	if !p.read.Policy.WaitsBriefly() {
		return false
	}
	decoded, _ := p.read.Cluster.Stream()
	if decoded.IsZero() {
		return false
	}
	ask := placement.Ask{Stay: noNode, Tried: p.read.Tried}
	ask.Need, _ = p.read.Cluster.PositionForTables(decoded, &p.read.Tables)
	if !placement.Pick(v, ask).Wait || placement.AnyFollowerReplaysWithin(v, ask, p.read.Policy.FollowerWait()) ||
		!placement.AllFollowersSampledRecently(v, ask, now) || !p.waitsBriefly() {
		return false
	}
	p.required = ask.Need
	return true
}
