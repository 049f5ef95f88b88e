package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// In dry-run mode (placement.Policy.Advise) every statement runs on the leader. The proxy works out
// in the background where the statement would have run, without delaying the client. One task
// simulates the routing of each read, including any wait for a follower. Another task checks
// whether a round-robin load balancer would have returned stale data.

// dryRunLocation says where the current transaction would run if dry-run mode, which sends
// everything to the leader, were off.
type dryRunLocation uint8

const (
	dryRunOnLeader dryRunLocation = iota
	dryRunOnFollower
	dryRunOptimistic // the transaction would run on a follower until its first statement that is not a read
)

// recordDryRun records where a batch would have run if dry-run mode were off. In that mode the
// batch itself runs on the leader.
func (s *session) recordDryRun(b *request.Batch) {
	inTxn := s.txn.IsOpen() || s.held.Conn != nil
	switch {
	case !inTxn:
		s.dryRunTxn = s.dryRunStartLocation(b)
	case !s.txn.IsOpen() || !s.wouldStayOnFollower(&b.Class):
		s.dryRunTxn = dryRunOnLeader
	}
	onFollower := s.dryRunTxn != dryRunOnLeader
	key := stats.AdviceKey{Database: s.source.Spec.Login.Database, Reason: b.Class.Reason}
	if !onFollower && sqltext.IsRead(b.Class.Kind) {
		key.Why = s.dryRunLeaderOnlyReason()
		if inTxn {
			key.Why = placement.WhyConnectionHeld
		}
	}
	a := s.loopState.counts.AdviceFor(key)
	a.Count++
	switch {
	case onFollower && (s.dryRunTxn == dryRunOnFollower && !inTxn || s.dryRunTxn == dryRunOptimistic && sqltext.IsRead(b.Class.Kind)):
		s.startSimulatedRead(a, b)
	case onFollower:
		a.Followers++
		for _, e := range s.req.AppendStatsEntries(nil) {
			e.DryRunFollowers++
		}
	}
	if onFollower && sqltext.IsRead(b.Class.Kind) {
		s.loopState.simulateRoundRobinRead(s.srv, s.token.Memory.Token(), a, &s.req.Cycle)
	}
}

// dryRunStartLocation returns where a batch outside a transaction would run if dry-run mode were
// off.
func (s *session) dryRunStartLocation(b *request.Batch) dryRunLocation {
	switch {
	case !b.Complete || s.dryRunLeaderOnlyReason() != placement.WhyNotRouted:
		return dryRunOnLeader
	case b.Class.Kind == route.Begin && s.wouldDeferTxnStart(b):
		return dryRunOptimistic
	case s.mayRunOnFollower(b):
		return dryRunOnFollower
	default:
		return dryRunOnLeader
	}
}

// wouldStayOnFollower reports whether the transaction would stay on its follower for a statement of
// this class, if dry-run mode were off.
func (s *session) wouldStayOnFollower(class *route.Class) bool {
	if s.dryRunTxn == dryRunOnFollower {
		return txn.CanStayOnFollower(class)
	}
	return sqltext.IsRead(class.Kind) || class.Kind == route.Commit || class.Kind == route.Rollback || class.Savepoint != route.SavepointNone
}

// fetchesLSNAfterCommit reports whether the proxy queries the leader's LSN directly after each
// commit. Dry-run mode always does so, because it needs the LSN to simulate the routing of later
// reads.
func (s *session) fetchesLSNAfterCommit() bool {
	return s.policy.Current.Delivery == placement.DeliverInline || s.policy.Current.Advise
}

// dryRunLeaderOnlyReason returns why reads would run on the leader even without dry-run mode, or placement.WhyNotRouted.
func (s *session) dryRunLeaderOnlyReason() placement.Why {
	policy := *s.policy.Current
	policy.Advise = false
	return readplan.LeaderOnly(&readplan.Read{Policy: &policy, NoCatalog: s.db.Catalog() == nil})
}

// simulatedRead is a task that plans a read of dry-run mode without running it.
type simulatedRead struct {
	plan     readplan.Plan
	cluster  clusterFacts
	policy   placement.Policy
	memory   memory.Memory
	affinity readplan.Affinity
	advice   *Advice
	queries  []*querystats.Entry // statistics entries of the read's statements
	owner    *loopState          // the event loop that reuses this struct after the simulation
}

// startSimulatedRead starts a task that finds out, in dry-run mode, whether a follower would have
// served the read and how long the read would have waited. The simulated follower must have
// replayed only the session's writes. The session's earlier reads are ignored, because they ran on
// the leader and saw more than they would have on a follower.
func (s *session) startSimulatedRead(a *Advice, b *request.Batch) {
	var sim *simulatedRead
	if free := &s.loopState.freeSimulatedReads; len(*free) > 0 {
		sim, *free = (*free)[len(*free)-1], (*free)[:len(*free)-1]
	} else {
		sim = new(simulatedRead)
	}
	read := s.describeRead()
	sim.cluster, sim.policy, sim.memory, sim.affinity = s.cluster, *s.policy.Current, memory.New(), s.affinity
	sim.policy.Advise = false
	sim.memory.ImportToken(s.srv.board.View(), s.token.Memory.Token())
	sim.advice, sim.queries, sim.owner = a, s.req.AppendStatsEntries(sim.queries[:0]), s.loopState

	read.Cluster, read.Policy, read.Memory, read.Affinity = &sim.cluster, &sim.policy, &sim.memory, &sim.affinity
	read.Pools, read.FollowersOnly, read.Conflicted = nil, false, false
	if sqltext.IsRead(b.Class.Kind) {
		read.Tables, read.OneStatement = b.Class.Footprint, true
	}
	sim.plan.Start(&read, topology.Now())
	s.loop.Start(sim)
}

// Run implements reactor.Runner. It follows the plan, and records the outcome in the dry-run results.
func (sim *simulatedRead) Run(t *reactor.Task) {
	board, w := sim.cluster.srv.board, wait.Waiter{Task: t, Cluster: &sim.cluster.srv.cluster}
	d := sim.plan.Next(board.View(), topology.Now())
	for ; d.Action == readplan.Await; d = sim.plan.Next(board.View(), topology.Now()) {
		w.ForPlan(sim.plan.Wait())
	}
	if d.Action != readplan.RunOnFollower {
		sim.advice.Late++
	} else {
		sim.advice.Followers++
		for _, e := range sim.queries {
			e.DryRunFollowers++
		}
		if d.Waited > 0 {
			sim.advice.Waits.Observe(d.Waited)
		}
	}
	sim.owner.freeSimulatedReads = append(sim.owner.freeSimulatedReads, sim)
}

// roundRobinStalenessCheck is a dry-run task that checks whether a read would have been stale if a round-robin
// load balancer had sent it to a follower.
type roundRobinStalenessCheck struct {
	srv        *Server
	node       int
	writtenPos lsn.Position // the position of the session's writes
	startedAt  topology.Instant
	advice     *Advice
	queries    []*querystats.Entry // statistics entries of the read's statements
}

// simulateRoundRobinRead picks the next follower in round-robin order, and starts a check of whether a
// read there would have missed a write of its own session.
func (ls *loopState) simulateRoundRobinRead(srv *Server, need lsn.Position, a *Advice, c *request.Cycle) {
	v := srv.board.View()
	for range v.Nodes {
		ls.roundRobinNode = (ls.roundRobinNode + 1) % len(v.Nodes)
		if n := &v.Nodes[ls.roundRobinNode]; n.Role == topology.RoleFollower && (n.State == topology.Usable || n.State == topology.Lagging) {
			if need = v.Kept(need); !v.History.Covers(n.Position, need) {
				ls.loop.Start(&roundRobinStalenessCheck{srv, n.ID, need, topology.Now(), a, c.AppendStatsEntries(nil)})
			}
			return
		}
	}
}

// balancerCheckTimeout is how long the dry-run simulation of a round-robin load balancer waits for
// a health check of the follower.
const balancerCheckTimeout = time.Second

// Run requests an immediate health check of the follower. If that check shows that the follower
// still lacks the session's write, the simulated read is counted as stale.
func (b *roundRobinStalenessCheck) Run(t *reactor.Task) {
	sampled := func(v *topology.View) bool { return v.Nodes[b.node].Sampled >= b.startedAt }
	w := wait.Waiter{Task: t, Cluster: &b.srv.cluster}
	w.ForView(lagwatch.Need{Node: b.node}, sampled, wait.After(balancerCheckTimeout))
	if v := b.srv.board.View(); sampled(v) && !v.History.Covers(v.Nodes[b.node].Position, b.writtenPos) {
		b.advice.Stale++
		for _, e := range b.queries {
			e.DryRunStale++
		}
	}
}
