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

// advised is a kind of statement in a database.
type advised struct {
	database string
	reason   route.Reason
	why      placement.Why // of a read that belongs on the leader all the same
}

func (c *counts) adviceOn(key advised) *Advice {
	a := c.advice[key]
	if a == nil {
		if c.advice == nil {
			c.advice = make(map[advised]*Advice)
		}
		a = &Advice{Database: key.database, Statement: key.reason.String()}
		if key.why != placement.WhyNothing {
			a.Statement += ", " + key.why.String()
		}
		c.advice[key] = a
	}
	return a
}

// advices are what dry runs have found, by database, what there is most of first.
func (c *counts) advices() []Advice {
	rows := make([]Advice, 0, len(c.advice))
	for _, a := range slices.SortedFunc(maps.Values(c.advice), func(a, b *Advice) int {
		return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(b.Count, a.Count), cmp.Compare(a.Statement, b.Statement))
	}) {
		rows = append(rows, *a)
	}
	return rows
}

// elsewhere says where the present transaction would be.
type elsewhere uint8

const (
	onLeader elsewhere = iota
	onFollower
	hoping // on a follower, up to its first statement that is not a read
)

// advise finds out what would have become of a batch that is about to run on the leader.
func (s *session) advise(b *batch) {
	held := s.status != wire.Idle || s.conn != nil
	switch {
	case !held:
		s.elsewhere = s.wouldBegin(b)
	case s.status == wire.Idle || !s.wouldStay(&b.class):
		s.elsewhere = onLeader
	}
	there := s.elsewhere != onLeader
	key := advised{database: s.access.login.Database, reason: b.class.Reason}
	if !there && reads(b.class.Kind) {
		key.why = s.avoidsFollowers()
		if held {
			key.why = placement.WhyBound
		}
	}
	a := s.peers.counts.adviceOn(key)
	a.Count++
	switch {
	case there && (s.elsewhere == onFollower && !held || s.elsewhere == hoping && reads(b.class.Kind)):
		s.understudy(a, b)
	case there:
		a.Followers++
	}
	if there && reads(b.class.Kind) {
		s.peers.balance(s.srv, s.memory.Token(), a)
	}
}

// wouldBegin says where a batch would run that belongs to no transaction.
func (s *session) wouldBegin(b *batch) elsewhere {
	switch {
	case !b.complete || s.avoidsFollowers() != placement.WhyNothing:
		return onLeader
	case b.class.Kind == route.Begin && s.wouldBeOptimistic(b):
		return hoping
	case s.mayFollow(b):
		return onFollower
	default:
		return onLeader
	}
}

// wouldStay reports whether a transaction that would be on a follower would stay there.
func (s *session) wouldStay(class *route.Class) bool {
	if s.elsewhere == onFollower {
		return stays(class)
	}
	return reads(class.Kind) || class.Kind == route.Commit || class.Kind == route.Rollback || class.Savepoint != route.SavepointNone
}

// asksAtOnce reports whether the position of a commit is asked for behind it. What a dry run
// tells of the reads that follow rests on it.
func (s *session) asksAtOnce() bool {
	return s.policy.Delivery == placement.DeliverInline || s.policy.Advise
}

// understudy is a session without a client, which places one read as its model would.
type understudy struct {
	session session
	desk    desk
	policy  placement.Policy
	books   loopSessions // what is counted there is not of any client
	advice  *Advice
	home    *loopSessions // where it is kept for the next read
}

// understudy has it found out which follower would have served a read, and after how long.
// Of what the session remembers only its writes count: its reads were on the leader, where
// they have seen more than they would have.
func (s *session) understudy(a *Advice, b *batch) {
	u := &understudy{}
	if spare := &s.peers.understudies; len(*spare) > 0 {
		u, *spare = (*spare)[len(*spare)-1], (*spare)[:len(*spare)-1]
	}
	u.policy, u.advice, u.home = *s.policy, a, s.peers
	u.policy.Lost = placement.LostError // which tells nobody
	x := &u.session
	x.desk, x.db = &u.desk, s.db
	x.catalogID = s.catalogID
	if x.placeByDatabase(); reads(b.class.Kind) {
		x.footprint, x.placesStatement = b.class.Footprint, true
	}
	x.srv, x.peers, x.loop, x.policy, x.turn, x.memory = s.srv, &u.books, s.loop, &u.policy, s.turn, memory.New()
	x.memory.Import(s.srv.board.View(), s.memory.Token())
	s.loop.Start(u)
}

// Run implements reactor.Runner.
func (u *understudy) Run(t *reactor.Task) {
	u.session.task = t
	r, err := u.session.seek(0)
	if err != nil || r.leader {
		u.advice.Late++
	} else {
		u.advice.Followers++
		if r.waited > 0 {
			u.advice.Waits.note(r.waited)
		}
	}
	u.home.understudies = append(u.home.understudies, u)
}

// balanced is a read that a plain balancer would have sent to a follower.
type balanced struct {
	srv    *Server
	node   int
	need   lsn.Position // what its session has written
	begun  topology.Instant
	advice *Advice
}

// balance has it found out whether a read would have missed a write of its own session, had
// the followers been taken in turn.
func (h *loopSessions) balance(srv *Server, need lsn.Position, a *Advice) {
	v := srv.board.View()
	for range v.Nodes {
		h.inTurn = (h.inTurn + 1) % len(v.Nodes)
		if n := &v.Nodes[h.inTurn]; n.Role == topology.RoleFollower && (n.State == topology.Usable || n.State == topology.Lagging) {
			if need = v.Kept(need); !v.History.Covers(n.Position, need) {
				h.loop.Start(&balanced{srv, n.ID, need, topology.Now(), a})
			}
			return
		}
	}
}

// balancedWait is how long a follower is waited for to say where it is.
const balancedWait = time.Second

// Run has the follower sampled at once. What it lacks then it has lacked when the read came.
func (b *balanced) Run(t *reactor.Task) {
	sampled := func(v *topology.View) bool { return v.Nodes[b.node].Sampled >= b.begun }
	w := b.srv.watch.AwaitTask(lagwatch.Need{Node: b.node}, sampled, t.Waker())
	t.Wait(time.Now().Add(balancedWait))
	w.Cancel()
	if v := b.srv.board.View(); sampled(v) && !v.History.Covers(v.Nodes[b.node].Position, b.need) {
		b.advice.Stale++
	}
}
