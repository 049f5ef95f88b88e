package readplan

import (
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

const noNode = placement.NoNode

// Shared is what the plans of all sessions have in common. It is safe for concurrent use.
type Shared struct {
	Acked memory.AckedCommits

	streamStalledLSN  atomic.Uint64 // where the WAL stream was when a wait for it last timed out
	shortWaitMissedAt atomic.Int64  // when a short wait for a follower last timed out
}

// Cluster is what a plan needs to know about the cluster beyond the View. No method may block.
type Cluster interface {
	// HasWriteLease reports whether the proxy may write to the leader. If not, other proxies may have a new one.
	HasWriteLease(leader int) bool
	// IsTakingOver reports whether another process of this proxy also acknowledges commits.
	IsTakingOver() bool
	// Stream returns the position up to which the WAL stream is decoded, which is zero without a stream, and whether
	// the stream is paused.
	Stream() (decoded lsn.Position, paused bool)
	// PositionForTables lowers a position to the last commit up to it that changed one of the tables. It returns the
	// position itself and false if the WAL stream has not reached it.
	PositionForTables(at lsn.Position, tables *route.Footprint) (lsn.Position, bool)
	// Want asks for health checks of the followers until one has the position, for the benefit of later reads.
	Want(lsn.Position)
}

// Options are the parts of the proxy's configuration that apply to every read.
type Options struct {
	Nearest    bool          // see placement.Ask
	Return     time.Duration // how often a session checks whether to return to the follower that the weights assign to it; 0: never
	LeaderWait time.Duration // how long a read that cannot use the leader waits for any follower
}

// Affinity ties a session to the follower that the weights assign to it.
type Affinity struct {
	Seed      uint32 // a random number
	checkedAt topology.Instant
}

// Read describes a read. It may also stand for all reads that use one snapshot.
type Read struct {
	Shared   *Shared
	Cluster  Cluster
	Pools    Pools // nil for a read that is only simulated
	Options  Options
	Memory   *memory.Memory // the session's, which a plan does not change
	Affinity *Affinity

	Policy *placement.Policy
	Wait   time.Duration // if not 0, it replaces the policy's wait for a follower

	Tables route.Footprint
	Tried  uint64 // nodes that must not be chosen, as bits 1<<ID

	OneStatement  bool // the node is chosen for one statement, and not for a transaction
	Acquires      bool // the read will acquire a connection, so the load of the pools matters
	MayWriteLater bool // a write of its transaction may depend on it, so it must see every commit
	FollowersOnly bool // the session never uses the leader
	Refused       bool // a follower has refused the statement
	NoCatalog     bool // the statement was classified without the database's catalog
	Conflicted    bool // a follower has cancelled the statement for a recovery conflict

	// Speculation, if not nil, lets the plan choose a follower without waiting for the leader's latest commit.
	Speculation *SpeculationBudget
	// Discarded describes an earlier attempt that was sent in that way, and could not be confirmed.
	Discarded Attempt
}

// AllBut returns the value of Read.Tried that leaves only one node.
func AllBut(node int) uint64 { return ^(uint64(1) << uint(node)) }

// Action is what the caller of a plan must do next.
type Action uint8

// The actions. The zero value is the one that is never stale.
const (
	RunOnLeader    Action = iota
	RunOnFollower         // after the position has been confirmed for the connection; see ConnHasReplayed
	Await                 // wait for Plan.Wait, and ask again
	FailForLevel          // the policy's fallback is an error
	FailNoFollower        // the session cannot use the leader, and no follower is available
	Discard               // drop the response of a speculative read, and start a new plan
)

// Decision is an action with its reason.
type Decision struct {
	Action Action
	Why    placement.Why
	Node   int // the follower, for RunOnFollower

	Required lsn.Position  // what a follower must have replayed
	Waited   time.Duration // the time since the read arrived, if it has waited

	FromKnownCommits bool // the leader did not have to be asked for its latest commit
	Speculative      bool // the response must be withheld until Plan.Confirm allows it

	// FellBack is set the first time that the plan applies a fallback. The other two say which one, and why.
	FellBack    bool
	Fallback    placement.Fallback
	FallbackWhy placement.Why
}

// Plan is the state of one read from its arrival until it has a node.
type Plan struct {
	read       Read
	guarantees placement.Guarantees
	level      levelRequirement
	requeued   bool // the read has left the queue of a node's pool
	fellBack   bool
	search
}

// search is the part of a plan that starts over when the read leaves the queue of a pool.
type search struct {
	startedAt topology.Instant
	wait      Wait // the last wait, if any
	required  lsn.Position
	stale     bool // any follower may serve the read
	tables    tableRequirement

	awaitedFollower bool
	awaited         lsn.Position // what the read has last waited for a follower to replay
	awaitedRoom     bool
	staysIfBusy     bool // the session cannot leave its follower only to find a free connection
	rebalancing     bool // the session is leaving the follower rebalancedFrom because of the weights
	rebalancedFrom  int
	pendingWhy      placement.Why // the reason that applies after the wait
}

// Start begins the plan of a read that arrives now.
func (p *Plan) Start(r *Read, now topology.Instant) {
	*p = Plan{read: *r, guarantees: r.Policy.Guarantees()}
	p.startedAt = now
	if r.MayWriteLater {
		p.guarantees = placement.Guarantees{OwnAccesses: true, Commits: placement.AllCommits, Leader: p.guarantees.Leader}
	}
}

// Requeue is like Start, for a read that has left the queue of the node that this plan chose. The read keeps the position
// that its level required when it arrived. Otherwise new commits could keep it from ever moving to a follower.
func (p *Plan) Requeue(r *Read, now topology.Instant) {
	level, fellBack := p.level, p.fellBack
	p.Start(r, now)
	if p.requeued, p.fellBack = true, fellBack; level.state == levelKnown {
		p.level = level
	}
}

// Wait returns what the caller must wait for after the action Await.
func (p *Plan) Wait() Wait { return p.wait }

// Next returns the next action.
func (p *Plan) Next(v *topology.View, now topology.Instant) Decision {
	hasWaited := p.wait.Kind != noWait
	d := p.decide(v, now)
	if d.Action == Await && !hasWaited && !p.requeued && p.followersLackKnownCommit(v, now) { // then no wait can help
		p.read.Cluster.Want(p.required)
		d = p.fallBack(v, now, p.read.Policy.Spent, placement.WhyTablesChanged)
	}
	d.Required, d.Waited = p.required, p.read.Discarded.Waited
	d.FromKnownCommits, d.Speculative = p.level.fromKnownCommits, p.level.state == levelGuessed
	if hasWaited {
		d.Waited += now.Since(p.startedAt)
	}
	return d
}

// LeaderOnly returns the reason why a read runs on the leader however far the followers have replayed, or
// placement.WhyNotRouted if there is none.
func LeaderOnly(r *Read) placement.Why {
	switch {
	case r.FollowersOnly:
		return placement.WhyNotRouted
	case r.Refused:
		return placement.WhyRefused
	case r.Policy.Advise:
		return placement.WhyDryRun
	case r.Policy.Guarantees().Leader:
		return placement.WhyLevel
	case r.NoCatalog:
		return placement.WhyNoCatalog
	}
	return placement.WhyNotRouted
}

func (p *Plan) decide(v *topology.View, now topology.Instant) Decision {
	if why := LeaderOnly(&p.read); why != placement.WhyNotRouted {
		return Decision{Action: RunOnLeader, Why: why}
	}
	spent := p.read.Policy.Spent
	switch {
	case p.wait.Kind == ForAnyFollower:
		return p.fallBack(v, now, placement.FallbackStale, p.pendingWhy)
	case p.wait.Kind == ForLastAccess && !p.endWaitForLastAccess():
		return p.fallBack(v, now, spent, placement.WhyTokenUnresolved)
	}
	switch p.findLevelPosition(v, now) {
	case levelAwaited:
		return Decision{Action: Await}
	case levelUnknown:
		return p.fallBack(v, now, spent, placement.WhyTokenUnresolved)
	}
	return p.chooseFollower(v, now)
}

// chooseFollower continues a plan whose level's position is known.
func (p *Plan) chooseFollower(v *topology.View, now topology.Instant) Decision {
	ask := p.ask(v, now)
	d := placement.Pick(v, ask)
	// The tables help if no follower has replayed all commits, or if the session would have to change followers.
	if p.guarantees.OwnAccesses && (d.Wait || d.Why == placement.WhyFollowerCaughtUp && p.changesFollower(d.Node)) {
		if !p.lowerToTables(&ask.Need, now) {
			return Decision{Action: Await}
		}
		d = placement.Pick(v, ask)
	}
	if p.read.Acquires && !p.staysIfBusy && !d.Wait && d.Why != placement.WhyNoFollower && !p.avoidFullPool(v, now, &ask, &d) {
		return Decision{Action: Await}
	}
	p.required = ask.Need
	switch {
	case d.Why == placement.WhyFollowersBusy:
		return p.fallBack(v, now, placement.FallbackLeader, d.Why)
	case d.Why == placement.WhyNoFollower:
		return p.fallBack(v, now, p.read.Policy.NoFollower, d.Why)
	case d.Wait:
		return p.awaitFollower(v, now, ask)
	case p.changesFollower(d.Node):
		return p.awaitLastAccess(now, d.Why)
	}
	if ask.Return {
		p.read.Affinity.checkedAt = p.read.Memory.PendingAt()
	}
	if p.awaitedFollower {
		d.Why = placement.WhyWaited
	} else if p.rebalancing && d.Node != p.rebalancedFrom {
		d.Why = placement.WhyRebalanced
	}
	if p.guarantees.Bounded { // this position is within the bound, and the connection must confirm it
		p.required = v.Nodes[d.Node].Position
	}
	return Decision{Action: RunOnFollower, Node: d.Node, Why: d.Why}
}

// ask returns what placement.Pick needs to know about the read.
func (p *Plan) ask(v *topology.View, now topology.Instant) placement.Ask {
	r := &p.read
	a := placement.Ask{Need: v.Kept(p.level.position), Stay: r.Memory.PendingNode(), Tried: r.Tried, Turn: r.Affinity.Seed, Nearest: r.Options.Nearest}
	a.Patient = r.Conflicted && placement.HasConflictFreeFollower(v, r.Tried)
	a.Return = r.Options.Return > 0 && r.Memory.PendingAt().Since(r.Affinity.checkedAt) > r.Options.Return
	if p.guarantees.OwnAccesses || p.guarantees.Leader { // the latter in a session that cannot use the leader
		a.Need = lsn.Later(r.Memory.Token(), a.Need)
	}
	if p.guarantees.Bounded {
		a.MaxAge, a.Now = r.Policy.MaxAge, now
	}
	return a
}

// changesFollower reports whether a read on the node would take the session away from another, where it has seen data
// that its token does not cover yet.
func (p *Plan) changesFollower(node int) bool {
	last := p.read.Memory.PendingNode()
	return p.guarantees.OwnAccesses && last != noNode && node != last
}

// IsMonotonic reports whether the session's later reads must see at least what a read sees that was placed for this reason.
func IsMonotonic(policy *placement.Policy, onLeader bool, why placement.Why) bool {
	return onLeader || policy.Guarantees().OwnAccesses && why != placement.WhyStale
}
