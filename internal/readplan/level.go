package readplan

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The position that a level requires, apart from the session's token, depends on the commits that it guarantees:
//
//   - all commits: the leader's position in a health check that began after the read arrived. All waiting reads
//     share that check.
//   - those acknowledged through any proxy: while this is the only one (topology.Lease), the latest commit that it knows
//     of. Otherwise the same as for all commits.
//   - those acknowledged through this proxy: the latest of them.
//   - a bound in bytes: the leader's position in such a health check, minus the bound. A bound in time needs no
//     position (topology.Node.Fresh).

// levelRequirement is the progress in finding that position.
type levelRequirement struct {
	state            levelState
	position         lsn.Position
	since            topology.Instant // the leader's health check must have begun after this
	fromKnownCommits bool
}

type levelState uint8

const (
	levelNotStarted levelState = iota
	levelAwaited
	levelKnown
	levelGuessed // see speculation.go
	levelUnknown // the wait has timed out, or the proxy cannot trust its leader
)

// ChecksEachSnapshot reports whether a follower that was fresh enough for one snapshot may be too old for the next, although
// the session's policy and token are the same.
func ChecksEachSnapshot(policy *placement.Policy) bool {
	g := policy.Guarantees()
	return g.Commits != placement.NoCommits || g.Bounded
}

// WithoutBound returns a read that requires every commit on its tables, and whether r has a bound. A follower that can serve it
// is within any bound for r, however far it lags.
func WithoutBound(r Read) (Read, bool) {
	r.MayWriteLater = true
	return r, r.Policy.Guarantees().Bounded
}

// findLevelPosition advances the search for the level's position, and returns its state.
func (p *Plan) findLevelPosition(v *topology.View, now topology.Instant) levelState {
	l := &p.level
	if l.state == levelNotStarted {
		if l.position, l.since = p.positionFromKnownCommits(v, now); l.since == 0 {
			l.state = levelKnown
		} else if p.maySpeculate(v) {
			decoded, _ := p.read.Cluster.Stream()
			l.position, l.state = p.read.Shared.LatestKnownCommit(v, decoded), levelGuessed
		}
	}
	if l.state == levelNotStarted || l.state == levelAwaited {
		p.readLeaderSample(v)
	}
	return l.state
}

// readLeaderSample takes the level's position from the leader's health check, and waits for that check once.
func (p *Plan) readLeaderSample(v *topology.View) {
	l := &p.level
	switch _, sampled := memory.LeaderPositionSince(v, l.since); {
	case sampled && p.read.Cluster.HasWriteLease(v.Leader):
		l.position, l.state = p.positionFromSample(&v.Nodes[v.Leader]), levelKnown
	case sampled || l.state == levelAwaited:
		l.state = levelUnknown
	default:
		l.state, p.wait = levelAwaited, WaitForLeader(l.since, p.sampleDeadline())
	}
}

// positionFromKnownCommits returns the level's position if the leader need not be asked. Otherwise it returns the time
// after which the leader's health check must begin.
func (p *Plan) positionFromKnownCommits(v *topology.View, now topology.Instant) (at lsn.Position, since topology.Instant) {
	switch g := p.guarantees; {
	case g.Commits == placement.CommitsOfThisProxy:
		if at, since = p.read.Shared.Acked.Latest(); p.read.Cluster.IsTakingOver() {
			since = now
		}
		return at, since
	case g.Commits == placement.CommitsOfAnyProxy:
		if at, p.level.fromKnownCommits = p.latestCommitIfSoleProxy(v, now); p.level.fromKnownCommits {
			return at, 0
		}
	case g.Commits == placement.NoCommits && (!g.Bounded || p.read.Policy.MaxBytes == 0):
		return at, 0
	}
	return lsn.Position{}, cmp.Or(p.read.Discarded.ArrivedAt, now)
}

// positionFromSample returns the level's position, given a health check of the leader that is recent enough.
func (p *Plan) positionFromSample(leader *topology.Node) lsn.Position {
	at := leader.Position
	switch p.guarantees.Commits {
	case placement.NoCommits:
		at.LSN -= min(at.LSN, lsn.LSN(p.read.Policy.MaxBytes))
	case placement.CommitsOfThisProxy:
		p.read.Shared.Acked.MarkResolved(at, p.level.since)
		at, _ = p.read.Shared.Acked.Latest()
	default:
		at.LSN = leader.Commits // without the WAL of open transactions
	}
	return at
}

// latestCommitIfSoleProxy returns the position of the latest commit that any proxy has acknowledged, and false if that
// cannot be known without asking the leader.
func (p *Plan) latestCommitIfSoleProxy(v *topology.View, now topology.Instant) (lsn.Position, bool) {
	c := p.read.Cluster
	if v.Leader == topology.NoLeader || now >= v.AloneUntil || c.IsTakingOver() || !c.HasWriteLease(v.Leader) {
		return lsn.Position{}, false
	}
	decoded, paused := c.Stream()
	if paused { // commits that bypass the proxy would be noticed late
		return lsn.Position{}, false
	}
	acked, unknownUntil := p.read.Shared.Acked.Latest()
	return latestCommit(v, acked, decoded), unknownUntil <= v.Nodes[v.Leader].Sampled
}

// LevelPosition returns the position that the read's level has required, before it was lowered to the read's tables. It is zero
// if the plan did not get that far.
func (p *Plan) LevelPosition() lsn.Position { return p.level.position }

// LatestKnownCommit returns the latest of the last acknowledged commit, the last commit in the leader's health check, and the
// end of the decoded WAL stream.
func (s *Shared) LatestKnownCommit(v *topology.View, decoded lsn.Position) lsn.Position {
	acked, _ := s.Acked.Latest()
	return latestCommit(v, acked, decoded)
}

func latestCommit(v *topology.View, acked, decoded lsn.Position) lsn.Position {
	at := v.Kept(acked)
	if v.Leader != topology.NoLeader {
		leader := &v.Nodes[v.Leader]
		at = lsn.Later(lsn.Position{Timeline: leader.Position.Timeline, LSN: leader.Commits}, at)
	}
	if decoded.Timeline == at.Timeline {
		at.LSN = max(at.LSN, decoded.LSN)
	}
	return at
}
