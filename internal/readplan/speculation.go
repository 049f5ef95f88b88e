package readplan

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A read that must ask the leader for its latest commit usually learns of none beyond those already known. So it may be sent
// at once to a follower that has the known commits. Its response stays in the socket until the leader confirms that the
// follower lacked no commit. Otherwise the response is discarded, and the read starts again.

// Attempt describes a speculative read for the plan that replaces it.
type Attempt struct {
	ArrivedAt topology.Instant
	Waited    time.Duration // for the leader's latest commit
}

// SpeculationBudget tracks the recent success of speculative reads. They continue while two in three succeed, and are
// otherwise tried only occasionally. It is not safe for concurrent use.
type SpeculationBudget struct{ debt int }

const (
	speculationPenalty = 32
	// The limit is large, because a single commit makes all speculative reads in flight fail.
	maxSpeculationDebt = 32 * speculationPenalty
)

func (b *SpeculationBudget) allow() bool {
	if b.debt < maxSpeculationDebt {
		return true
	}
	b.debt--
	return false
}

func (b *SpeculationBudget) record(confirmed bool) {
	if confirmed {
		b.debt = max(0, b.debt-speculationPenalty/2)
	} else {
		b.debt = min(b.debt, maxSpeculationDebt) + speculationPenalty
	}
}

func (p *Plan) maySpeculate(v *topology.View) bool {
	return p.read.Speculation != nil && p.guarantees.Commits >= placement.CommitsOfAnyProxy && v.Leader != topology.NoLeader && p.read.Speculation.allow()
}

// Confirm takes the place of Next after a speculative read has been sent. The follower was then known to have replayed the
// given position, under a View of the given epoch. The action is Await, RunOnFollower if the response may be forwarded, or
// Discard.
func (p *Plan) Confirm(v *topology.View, now topology.Instant, replayed lsn.Position, epoch uint64) Decision {
	if p.level.state == levelGuessed || p.level.state == levelAwaited {
		p.readLeaderSample(v)
	}
	need := p.level.position
	switch state := p.level.state; {
	case state == levelAwaited, state == levelKnown && !v.History.Covers(replayed, need) && !p.lowerToTables(&need, now):
		return Decision{Action: Await}
	case state != levelKnown || v.Epoch != epoch || !p.read.Memory.HasNothingToReport(v) || !v.History.Covers(replayed, need):
		return Decision{Action: Discard}
	}
	p.read.Speculation.record(true)
	return Decision{Action: RunOnFollower, Required: lsn.Later(p.required, need)}
}

// Abandon ends the plan of a speculative read whose response is discarded, or that could not be sent.
func (p *Plan) Abandon(now topology.Instant) Attempt {
	p.read.Speculation.record(false)
	return Attempt{ArrivedAt: p.startedAt, Waited: now.Since(p.startedAt)}
}
