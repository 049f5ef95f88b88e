package session

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// In dry-run mode (placement.Policy.Advise) every statement runs on the leader. The proxy works out
// in the background where the statement would have run, without delaying the client. One task
// simulates the routing of each read, including any wait for a follower. Another task checks
// whether a round-robin load balancer would have returned stale data.

// Advice holds the results of dry-run mode for one kind of statement in one database. In that mode
// every statement runs on the leader, and the proxy only works out where it would have run.
type Advice struct {
	Database  string
	Statement string // the kind of statement

	Count     uint64
	Followers uint64    // statements that would have run on a follower
	Waits     Durations // wait times of the reads that would have waited for a follower
	Late      uint64    // reads for which no follower would have caught up in time
	Stale     uint64    // reads that would have missed their session's write under round-robin balancing
}

func (a *Advice) add(o *Advice) {
	a.Count += o.Count
	a.Followers += o.Followers
	a.Waits.add(&o.Waits)
	a.Late += o.Late
	a.Stale += o.Stale
}

// dryRunResultKey identifies one row of the dry-run results: a kind of statement in a database.
type dryRunResultKey struct {
	database string
	reason   route.Reason
	why      placement.Why // for a read that could not have used a follower, the reason
}

func (c *loopCounts) dryRunResultFor(key dryRunResultKey) *Advice {
	a := c.advice[key]
	if a == nil {
		if c.advice == nil {
			c.advice = make(map[dryRunResultKey]*Advice)
		}
		a = &Advice{Database: key.database, Statement: key.reason.String()}
		if key.why != placement.WhyNotRouted {
			a.Statement += ", " + key.why.String()
		}
		c.advice[key] = a
	}
	return a
}

// sortedDryRunResults returns the dry-run results, sorted by database and then by descending count.
func (c *loopCounts) sortedDryRunResults() []Advice {
	rows := make([]Advice, 0, len(c.advice))
	for _, a := range slices.SortedFunc(maps.Values(c.advice), func(a, b *Advice) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(b.Count, a.Count), cmp.Compare(a.Statement, b.Statement))
	}) {
		rows = append(rows, *a)
	}
	return rows
}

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
func (s *session) recordDryRun(b *batch) {
	inTxn := s.txnStatus != wire.Idle || s.serverConn != nil
	switch {
	case !inTxn:
		s.dryRunTxn = s.dryRunStartLocation(b)
	case s.txnStatus == wire.Idle || !s.wouldStayOnFollower(&b.class):
		s.dryRunTxn = dryRunOnLeader
	}
	onFollower := s.dryRunTxn != dryRunOnLeader
	key := dryRunResultKey{database: s.connSpec.login.Database, reason: b.class.Reason}
	if !onFollower && isReadKind(b.class.Kind) {
		key.why = s.noFollowerReason()
		if inTxn {
			key.why = placement.WhyConnectionHeld
		}
	}
	a := s.loopState.counts.dryRunResultFor(key)
	a.Count++
	switch {
	case onFollower && (s.dryRunTxn == dryRunOnFollower && !inTxn || s.dryRunTxn == dryRunOptimistic && isReadKind(b.class.Kind)):
		s.startSimulatedRead(a, b)
	case onFollower:
		a.Followers++
		for _, e := range s.cycle.appendStatsEntries(nil) {
			e.DryRunFollowers++
		}
	}
	if onFollower && isReadKind(b.class.Kind) {
		s.loopState.simulateRoundRobinRead(s.srv, s.tokenState.Token(), a, &s.cycle)
	}
}

// dryRunStartLocation returns where a batch outside a transaction would run if dry-run mode were
// off.
func (s *session) dryRunStartLocation(b *batch) dryRunLocation {
	switch {
	case !b.complete || s.noFollowerReason() != placement.WhyNotRouted:
		return dryRunOnLeader
	case b.class.Kind == route.Begin && s.wouldDeferTxnStart(b):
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
		return canStayOnFollower(class)
	}
	return isReadKind(class.Kind) || class.Kind == route.Commit || class.Kind == route.Rollback || class.Savepoint != route.SavepointNone
}

// fetchesLSNAfterCommit reports whether the proxy queries the leader's LSN directly after each
// commit. Dry-run mode always does so, because it needs the LSN to simulate the routing of later
// reads.
func (s *session) fetchesLSNAfterCommit() bool {
	return s.policy.Delivery == placement.DeliverInline || s.policy.Advise
}

// simulatedRead is a session without a client, used in dry-run mode. It chooses a node for one read as
// the real session would have, without running the read.
type simulatedRead struct {
	session     session
	request     requestState
	policy      placement.Policy
	scratchLoop loopState // receives the simulated read's counts, to keep them out of the real statistics
	advice      *Advice
	queries     []*querystats.Entry // statistics entries of the read's statements
	owner       *loopState          // the event loop that reuses this struct after the simulation
}

// startSimulatedRead starts a task that finds out, in dry-run mode, whether a follower would have
// served the read and how long the read would have waited. The simulated follower must have
// replayed only the session's writes. The session's earlier reads are ignored, because they ran on
// the leader and saw more than they would have on a follower.
func (s *session) startSimulatedRead(a *Advice, b *batch) {
	shadow := &simulatedRead{}
	if free := &s.loopState.freeSimulatedReads; len(*free) > 0 {
		shadow, *free = (*free)[len(*free)-1], (*free)[:len(*free)-1]
	}
	shadow.policy, shadow.advice, shadow.owner = *s.policy, a, s.loopState
	shadow.policy.Lost = placement.LostError // the simulation has no client, so return an error instead of sending a notice
	shadow.queries = s.cycle.appendStatsEntries(shadow.queries[:0])
	x := &shadow.session
	x.requestState, x.db = &shadow.request, s.db
	x.catalogID = s.catalogID
	if x.clearTablesRead(); isReadKind(b.class.Kind) {
		x.footprint, x.placingStatement = b.class.Footprint, true
	}
	x.srv, x.loopState, x.loop, x.policy, x.followerSeed, x.tokenState = s.srv, &shadow.scratchLoop, s.loop, &shadow.policy, s.followerSeed, memory.New()
	x.tokenState.ImportToken(s.srv.board.View(), s.tokenState.Token())
	s.loop.Start(shadow)
}

// Run implements reactor.Runner. It chooses a node for the simulated read, and records the outcome
// in the dry-run results.
func (shadow *simulatedRead) Run(t *reactor.Task) {
	shadow.session.task = t
	r, err := shadow.session.chooseNodeWithinTimeout(0)
	if err != nil || r.onLeader {
		shadow.advice.Late++
	} else {
		shadow.advice.Followers++
		for _, e := range shadow.queries {
			e.DryRunFollowers++
		}
		if r.waited > 0 {
			shadow.advice.Waits.observe(r.waited)
		}
	}
	shadow.owner.freeSimulatedReads = append(shadow.owner.freeSimulatedReads, shadow)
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
func (ls *loopState) simulateRoundRobinRead(srv *Server, need lsn.Position, a *Advice, c *cycle) {
	v := srv.board.View()
	for range v.Nodes {
		ls.roundRobinNode = (ls.roundRobinNode + 1) % len(v.Nodes)
		if n := &v.Nodes[ls.roundRobinNode]; n.Role == topology.RoleFollower && (n.State == topology.Usable || n.State == topology.Lagging) {
			if need = v.Kept(need); !v.History.Covers(n.Position, need) {
				ls.loop.Start(&roundRobinStalenessCheck{srv, n.ID, need, topology.Now(), a, c.appendStatsEntries(nil)})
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
	w := b.srv.watcher.AwaitTask(lagwatch.Need{Node: b.node}, sampled, t.Waker())
	t.Wait(time.Now().Add(balancerCheckTimeout))
	w.Cancel()
	if v := b.srv.board.View(); sampled(v) && !v.History.Covers(v.Nodes[b.node].Position, b.writtenPos) {
		b.advice.Stale++
		for _, e := range b.queries {
			e.DryRunStale++
		}
	}
}
