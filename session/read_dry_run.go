package session

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// In a dry run (placement.Policy.Advise) everything runs on the leader, as without the proxy.
// What would have become of it is found out beside that, and no client waits for it. A read
// that would have waited for a follower is placed by a session of its own that has no client
// (understudy). Another task looks what a plain balancer, which takes the followers in turn,
// would have shown (balanced).

// Advice is what a dry run has found of one kind of statement in a database.
type Advice struct {
	Database  string
	Statement string // what kind

	Count     uint64
	Followers uint64    // would have run on a follower
	Waits     Durations // of them, those that would have waited for it
	Late      uint64    // may run on a follower, and none would have done in time
	Stale     uint64    // would have missed a write of their own session, were followers read in turn whatever they have replayed
}

func (a *Advice) add(o *Advice) {
	a.Count += o.Count
	a.Followers += o.Followers
	a.Waits.add(&o.Waits)
	a.Late += o.Late
	a.Stale += o.Stale
}

// adviceKey is a kind of statement in a database.
type adviceKey struct {
	database string
	reason   route.Reason
	why      placement.Why // of a read that belongs on the leader all the same
}

func (c *loopCounts) adviceFor(key adviceKey) *Advice {
	a := c.advice[key]
	if a == nil {
		if c.advice == nil {
			c.advice = make(map[adviceKey]*Advice)
		}
		a = &Advice{Database: key.database, Statement: key.reason.String()}
		if key.why != placement.WhyNotRouted {
			a.Statement += ", " + key.why.String()
		}
		c.advice[key] = a
	}
	return a
}

// sortedAdvice are what dry runs have found, by database, what there is most of first.
func (c *loopCounts) sortedAdvice() []Advice {
	rows := make([]Advice, 0, len(c.advice))
	for _, a := range slices.SortedFunc(maps.Values(c.advice), func(a, b *Advice) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(b.Count, a.Count), cmp.Compare(a.Statement, b.Statement))
	}) {
		rows = append(rows, *a)
	}
	return rows
}

// dryRunLocation says where the present transaction would be.
type dryRunLocation uint8

const (
	dryRunOnLeader dryRunLocation = iota
	dryRunOnFollower
	dryRunOptimistic // on a follower, up to its first statement that is not a read
)

// recordDryRun finds out what would have become of a batch that is about to run on the leader.
func (s *session) recordDryRun(b *batch) {
	inTxn := s.txnStatus != wire.Idle || s.serverConn != nil
	switch {
	case !inTxn:
		s.dryRunTxn = s.dryRunStartLocation(b)
	case s.txnStatus == wire.Idle || !s.wouldStayOnFollower(&b.class):
		s.dryRunTxn = dryRunOnLeader
	}
	onFollower := s.dryRunTxn != dryRunOnLeader
	key := adviceKey{database: s.connSpec.login.Database, reason: b.class.Reason}
	if !onFollower && isReadKind(b.class.Kind) {
		key.why = s.noFollowerReason()
		if inTxn {
			key.why = placement.WhyConnectionHeld
		}
	}
	a := s.loopState.counts.adviceFor(key)
	a.Count++
	switch {
	case onFollower && (s.dryRunTxn == dryRunOnFollower && !inTxn || s.dryRunTxn == dryRunOptimistic && isReadKind(b.class.Kind)):
		s.startShadowRead(a, b)
	case onFollower:
		a.Followers++
	}
	if onFollower && isReadKind(b.class.Kind) {
		s.loopState.startBalancerCheck(s.srv, s.tokenState.Token(), a)
	}
}

// dryRunStartLocation says where a batch would run that belongs to no transaction.
func (s *session) dryRunStartLocation(b *batch) dryRunLocation {
	switch {
	case !b.complete || s.noFollowerReason() != placement.WhyNotRouted:
		return dryRunOnLeader
	case b.class.Kind == route.Begin && s.wouldBeOptimistic(b):
		return dryRunOptimistic
	case s.mayRunOnFollower(b):
		return dryRunOnFollower
	default:
		return dryRunOnLeader
	}
}

// wouldStayOnFollower reports whether a transaction that would be on a follower would stay there.
func (s *session) wouldStayOnFollower(class *route.Class) bool {
	if s.dryRunTxn == dryRunOnFollower {
		return canStayOnFollower(class)
	}
	return isReadKind(class.Kind) || class.Kind == route.Commit || class.Kind == route.Rollback || class.Savepoint != route.SavepointNone
}

// fetchesCommitLSNInline reports whether the position of a commit is asked for behind it. What a dry run
// tells of the reads that follow rests on it.
func (s *session) fetchesCommitLSNInline() bool {
	return s.policy.Delivery == placement.DeliverInline || s.policy.Advise
}

// shadowRead is a session without a client, which places one read as its model would.
type shadowRead struct {
	session     session
	request     requestState
	policy      placement.Policy
	scratchLoop loopState // what is counted there is not of any client
	advice      *Advice
	owner       *loopState // where it is kept for the next read
}

// startShadowRead has it found out which follower would have served a read, and after how long.
// Of what the session remembers only its writes count: its reads were on the leader, where
// they have seen more than they would have.
func (s *session) startShadowRead(a *Advice, b *batch) {
	u := &shadowRead{}
	if free := &s.loopState.freeShadowReads; len(*free) > 0 {
		u, *free = (*free)[len(*free)-1], (*free)[:len(*free)-1]
	}
	u.policy, u.advice, u.owner = *s.policy, a, s.loopState
	u.policy.Lost = placement.LostError // which tells nobody
	x := &u.session
	x.requestState, x.db = &u.request, s.db
	x.catalogID = s.catalogID
	if x.clearReadFootprint(); isReadKind(b.class.Kind) {
		x.footprint, x.placingStatement = b.class.Footprint, true
	}
	x.srv, x.loopState, x.loop, x.policy, x.followerSeed, x.tokenState = s.srv, &u.scratchLoop, s.loop, &u.policy, s.followerSeed, memory.New()
	x.tokenState.ImportToken(s.srv.board.View(), s.tokenState.Token())
	s.loop.Start(u)
}

// Run implements reactor.Runner.
func (u *shadowRead) Run(t *reactor.Task) {
	u.session.task = t
	r, err := u.session.placeWithinBudget(0)
	if err != nil || r.onLeader {
		u.advice.Late++
	} else {
		u.advice.Followers++
		if r.waited > 0 {
			u.advice.Waits.observe(r.waited)
		}
	}
	u.owner.freeShadowReads = append(u.owner.freeShadowReads, u)
}

// balancerCheck is a read that a plain balancer would have sent to a follower.
type balancerCheck struct {
	srv        *Server
	node       int
	writtenPos lsn.Position // what its session has written
	startedAt  topology.Instant
	advice     *Advice
}

// startBalancerCheck has it found out whether a read would have missed a write of its own session, had
// the followers been taken in turn.
func (ls *loopState) startBalancerCheck(srv *Server, need lsn.Position, a *Advice) {
	v := srv.board.View()
	for range v.Nodes {
		ls.roundRobinNode = (ls.roundRobinNode + 1) % len(v.Nodes)
		if n := &v.Nodes[ls.roundRobinNode]; n.Role == topology.RoleFollower && (n.State == topology.Usable || n.State == topology.Lagging) {
			if need = v.Kept(need); !v.History.Covers(n.Position, need) {
				ls.loop.Start(&balancerCheck{srv, n.ID, need, topology.Now(), a})
			}
			return
		}
	}
}

// balancerCheckTimeout is how long a follower is waited for to say where it is.
const balancerCheckTimeout = time.Second

// Run has the follower sampled at once. What it lacks then it has lacked when the read came.
func (b *balancerCheck) Run(t *reactor.Task) {
	sampled := func(v *topology.View) bool { return v.Nodes[b.node].Sampled >= b.startedAt }
	w := b.srv.watcher.AwaitTask(lagwatch.Need{Node: b.node}, sampled, t.Waker())
	t.Wait(time.Now().Add(balancerCheckTimeout))
	w.Cancel()
	if v := b.srv.board.View(); sampled(v) && !v.History.Covers(v.Nodes[b.node].Position, b.writtenPos) {
		b.advice.Stale++
	}
}
