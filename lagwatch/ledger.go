package lagwatch

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// sample is one answer of a node, with what its connection was told once.
type sample struct {
	watched topology.Instant // when the connection was open
	begun   topology.Instant // just before the sample was asked for
	ended   topology.Instant // when its answer had arrived

	system      uint64
	run         int64 // see topology.Node
	port        int   // likewise
	moved       bool  // the node's address led to another server before
	segment     uint64
	unsupported string // why no server built like this can be used; "" if it can
	waits       bool   // it can be told to wait for a position
	trouble     string // why it would not let the watcher in like others; "" if it would

	leader   bool
	at       lsn.Position
	received lsn.LSN     // by a follower; flushed, by a leader
	history  lsn.History // of a leader
	commits  lsn.LSN     // likewise; worked out by the ledger (commits.go)
	snapshot topology.Snapshot
	peers    peerCount

	lastNudge transaction // set by the ledger

	fed     bool // a follower's receiver has a connection, or it needs none
	paused  bool // its replay is
	patient bool // see topology.Node
	told    bool // its receiver has told the timeline; else it may be on a newer one
}

// record is what is remembered of one node. A sample outlives the connection
// it came from only as a memory of what the node claimed to be.
type record struct {
	heard bool // has answered or failed at least once
	up    bool
	failure
	ended   bool   // it may have been restarted since it was sampled
	warning string // why it would not let the watcher in, though it is up; "" if it would
	sample
	shown uint32 // the highest timeline it has shown, as one of its system
	reception
	standing
	reason string // for the standing

	removed bool // it is none of the nodes any more

	same int // the node by which this very server is used; its own ID as a rule

	served   bool             // has been a usable follower
	returned topology.Instant // when it became one again; 0: it never stopped being one
}

// failure says how a node could not be sampled.
type failure struct {
	why     string
	silent  topology.Instant // the present, if nothing has come from it; else 0
	rejects bool             // it answers, but takes no connections from anybody

	moving    bool // its address leads to another server, which has not been sampled yet
	ambiguous bool // its address leads to several servers
}

// ledger decides, from what the nodes say, what the View shows: who leads, who
// may serve, and why not. It does no I/O and reads no clock. It is not safe for
// concurrent use.
//
// It takes nobody for the leader before every node has answered or failed once: the first
// to answer may be an old leader, or of another system.
type ledger struct {
	limits limits
	trail  trail
	reign  reign
	shares shares
	nodes  []record
	// system is settled once a leader of it has been followed: after that no
	// majority of strangers can change it.
	settled bool
	// highest is the highest timeline any node of the system has shown, leader
	// or follower. A claim to lead an older one is out of date, whatever its
	// position: the old leader may well have written more than the new one.
	highest uint32
	before  Timeline // the highest that was known at first
	// disputed is set while more than one node claims the highest timeline. Their
	// histories differ, so losing sight of one does not make the other right.
	disputed bool
	ruling   *Ruling // who leads, if not the nodes themselves say so
	led      lastLeader
	ledRun   int64 // of the server that it was
	copies   copies
	lease    lease

	lastNudge transaction
}

// lastLeader is a leader that was found; without a timeline, a dispute.
type lastLeader struct {
	node     int
	timeline uint32
}

// Ruling is what the proxies have agreed on: who leads the database.
type Ruling struct {
	Epoch    uint64 // of the decree that says so
	Leader   string // the node's address; "" for nobody
	Timeline uint32 // that it writes
}

// rule makes r decide from now on who leads, and brings v into line with it.
func (g *ledger) rule(v *topology.View, r Ruling) {
	g.ruling = &r
	g.match(v)
	g.settle(v)
	g.show(v)
}

// notJudged is why a follower that may serve does not do so yet.
const notJudged = "lag not measured yet"

func newLedger(nodes int, l limits, t trail) *ledger {
	g := &ledger{limits: l, trail: t, reign: reign{gap: t.gap}, nodes: make([]record, nodes)}
	for i := range g.nodes {
		g.nodes[i].same = i
	}
	return g
}

// sampled takes in an answer of node id and brings v into line with it.
func (g *ledger) sampled(v *topology.View, id int, s sample) {
	r := &g.nodes[id]
	if r.up && s.begun < r.begun {
		return
	}
	if r.system != s.system {
		r.shown = 0
	}
	r.shown = max(r.shown, s.at.Timeline)
	if s.watched != r.watched {
		r.warning = s.trouble
	}
	if s.leader {
		s.lastNudge = g.lastNudge
		s.commits = s.commitsAfter(&r.sample)
	}
	met := !r.up || s.run != r.run
	if s.run != r.run {
		g.another(r, &s)
	}
	r.heard, r.up, r.failure, r.ended, r.sample = true, true, failure{}, false, s
	if met {
		g.match(v)
	}
	g.settle(v)

	n := &v.Nodes[id]
	n.Role, n.Received = topology.RoleFollower, max(s.received, s.at.LSN)
	if s.leader {
		n.Role, n.Received = topology.RoleLeader, s.received
	}
	n.Run, n.Position, n.Waits, n.Patient = s.run, s.at, s.waits, s.patient && !s.leader
	n.Port = s.port
	n.Sampled, n.Watched, n.Silent, n.Commits = s.begun, s.watched, 0, s.commits
	n.Lag, n.LagBytes, n.Fresh = 0, 0, 0
	was := r.state
	if v.Leader == id {
		g.trail.add(s.begun, s.received)
		g.reign.add(id, s.begun, s.at.LSN)
	} else if r.follows(v) {
		behind := g.trail.behind(s.at.LSN, s.received)
		if v.Leader == topology.NoLeader { // there is nobody to receive from
			r.reception = reception{}
		}
		behind.missing, behind.paused = r.missing(s.fed, s.begun, g.limits.calm), s.paused
		n.Lag, n.LagBytes, n.Fresh = behind.time, behind.bytes, behind.fresh
		r.standing, r.reason = g.limits.judge(r.standing, behind, s.begun)
		r.comesBack(was, s.begun)
	} else {
		r.standing, r.reason = standing{}, notJudged
	}
	n.Share = g.shares.of(id, r.returned, s.begun)
	g.show(v)
	g.overtake(v, id)
}

// comesBack notes since when a follower that had been usable before is so again.
func (r *record) comesBack(was topology.State, at topology.Instant) {
	if r.state != topology.Usable || was == topology.Usable {
		return
	}
	if r.served {
		r.returned = at
	}
	r.served = true
}

// failed notes that node id cannot be sampled. What was known of its position
// dies here: after a crash it may come back with an older one.
func (g *ledger) failed(v *topology.View, id int, f failure) {
	r := &g.nodes[id]
	r.heard, r.up, r.failure, r.warning = true, false, f, ""
	r.ended = r.ended || f.silent == 0
	r.since, r.reception = 0, reception{}
	if r.state == topology.Usable {
		r.standing, r.reason = standing{}, notJudged
	}
	n := &v.Nodes[id]
	since := n.Silent
	*n = topology.Node{ID: id, Address: n.Address, Role: n.Role, Run: n.Run, Port: n.Port, Share: n.Share}
	if f.silent != 0 {
		n.Silent = cmp.Or(since, f.silent)
	}
	g.match(v)
	g.settle(v)
	g.show(v)
}

// refused notes that node id is at work and does not let the watcher in, which has lost
// its connection: there is none left, say, or the password is another. A leader goes on
// as one. Only a restart can make something else of it, and none was seen; sessions that
// have a connection can write. Of a follower it has to be known how far it is.
func (g *ledger) refused(v *topology.View, id int, why string) {
	r := &g.nodes[id]
	switch {
	case !r.leader || r.ended:
		g.failed(v, id, failure{why: why})
		return
	case !r.up:
		g.sampled(v, id, r.sample)
	}
	g.warned(v, id, why)
}

// warned notes why node id, which is up, would not let the watcher in anew; "": it would.
func (g *ledger) warned(v *topology.View, id int, why string) {
	g.nodes[id].warning = why
	g.show(v)
}

// settle decides which system this is and which node leads it.
func (g *ledger) settle(v *topology.View) {
	if g.ruling != nil && v.Epoch != g.ruling.Epoch { // nobody leads under it who is not found to
		v.Epoch, v.Leader = g.ruling.Epoch, topology.NoLeader
	}
	defer g.forgetShown(v, reignOf(v))
	ruled := g.ruling != nil && g.settled
	if v.Leader == topology.NoLeader && !ruled && slices.ContainsFunc(g.nodes, func(r record) bool { return !r.heard }) {
		return
	}
	if !g.settled {
		g.chooseSystem(v)
	}
	if v.System == 0 {
		return
	}
	v.Leader = g.chooseLeader(v)
	g.countLeaders(v)
	if v.Leader == topology.NoLeader {
		return
	}
	leader := &g.nodes[v.Leader]
	g.settled = true
	v.Segment = leader.segment
	if v.History.Timeline != leader.history.Timeline {
		g.reign.over(v, v.History.Timeline)
	}
	// What was read once stays true: a leader whose history cannot be read over a
	// new connection does not undo it.
	if leader.history.Known() || v.History.Timeline != leader.history.Timeline {
		v.History = leader.history
	}
}

// countLeaders begins a new epoch when another leader is found, or the same one on
// another timeline, and when it is not clear any more who leads. A leader that is
// lost from sight and comes back is no other.
func (g *ledger) countLeaders(v *topology.View) {
	led := lastLeader{node: v.Leader}
	switch {
	case g.ruling != nil:
		return
	case v.Leader != topology.NoLeader:
		leader := &g.nodes[v.Leader]
		led.timeline = leader.at.Timeline
		if led.timeline == g.led.timeline && leader.run != 0 && leader.run == g.ledRun { // by whatever name
			g.led.node = v.Leader
		}
		g.ledRun = leader.run
	case !g.disputed:
		return
	}
	if g.led != led {
		g.led = led
		v.Epoch++
	}
}

// chooseSystem takes the system that most nodes belong to; of equals, one that
// has a leader; of these, that of the node listed first. So one address that
// points into another cluster is the odd one out, even if it is a leader's.
func (g *ledger) chooseSystem(v *topology.View) {
	most := 0
	for i := range g.nodes {
		system, weight, claim := g.nodes[i].system, 0, 0
		for j := range g.nodes {
			if g.nodes[j].system == system && g.nodes[j].same == j {
				weight += 2
				if g.nodes[j].leader {
					claim = 1
				}
			}
		}
		if system != 0 && weight+claim > most {
			most, v.System = weight+claim, system
		}
	}
}

// chooseLeader gives the only node that claims the highest timeline ever seen,
// if it is up.
func (g *ledger) chooseLeader(v *topology.View) int {
	if g.before.System == v.System {
		g.highest = max(g.highest, g.before.Number)
	}
	for i := range g.nodes {
		if r := &g.nodes[i]; r.system == v.System {
			g.highest = max(g.highest, r.shown)
		}
	}
	if g.ruling != nil {
		return g.ruledLeader(v)
	}
	claims, leader := 0, topology.NoLeader
	for i := range g.nodes {
		r := &g.nodes[i]
		if r.member(v) && r.leader && r.same == i && !g.isCopy(r) && r.at.Timeline == g.highest && (r.up || g.disputed) {
			claims++
			leader = i
			if r.forks(v.History) { // from one that has led, wherever it is now
				claims++
			}
		}
	}
	g.disputed = claims > 1
	if claims != 1 || !g.nodes[leader].up {
		return topology.NoLeader
	}
	return leader
}

// forks reports whether the node's history is another than h of the same timeline: it
// was promoted without knowing of h's promotion, and so took the same number.
func (r *record) forks(h lsn.History) bool {
	return h.Timeline == r.history.Timeline && h.Known() && r.history.Known() && !slices.Equal(h.Ancestors, r.history.Ancestors)
}

// ruledLeader gives the node that leads by the decree, if it is up and agrees. One proxy may know a server
// by a name and another by one of the name's addresses, as long as they have not looked it up again: if no
// node has the decree's address, the only leader among those of that name is meant.
func (g *ledger) ruledLeader(v *topology.View) int {
	ruled, leader := g.ruling.Leader, topology.NoLeader
	exact := slices.ContainsFunc(v.Nodes, func(n topology.Node) bool { return n.Address == ruled && !g.nodes[n.ID].removed })
	for i := range g.nodes {
		if a := v.Nodes[i].Address; a != ruled && (exact || servers.Node(a) != servers.Node(ruled)) {
			continue
		}
		i = g.nodes[i].same
		if r := &g.nodes[i]; i == leader || !r.up || !r.leader || !r.member(v) || g.isCopy(r) || r.at.Timeline != g.ruling.Timeline {
			continue
		}
		if leader != topology.NoLeader {
			return topology.NoLeader
		}
		leader = i
	}
	return leader
}

// member reports whether the node is of the system and can be used at all.
func (r *record) member(v *topology.View) bool {
	return r.system == v.System && r.unsupported == ""
}

// follows reports whether what the node has applied, and what it has received
// and may apply at any moment, is on the leader's history.
func (r *record) follows(v *topology.View) bool {
	end := lsn.Position{Timeline: r.at.Timeline, LSN: max(r.at.LSN, r.received)}
	return r.up && !r.leader && r.member(v) && v.History.Timeline != 0 && v.History.Contains(end)
}

// show writes the state of every node, and the lease, into v.
func (g *ledger) show(v *topology.View) {
	g.showLease(v)
	for i := range g.nodes {
		n := &v.Nodes[i]
		n.State, n.Detail = g.state(v, i)
		if g.nodes[i].moved && (n.State == topology.Foreign || n.State == topology.Superseded || n.State == topology.Diverged) {
			n.Detail = "the address has moved to another server: " + n.Detail
		}
	}
}

// introduction is how long a follower may take to find its leader after a start: it tries
// every wal_retrieve_retry_interval, which is 5 s. Before that, its latest restartpoint may
// be all that tells its timeline, and that may be of the one before.
const introduction = 15 * time.Second

// state says whether node id may serve, and if not, why not.
func (g *ledger) state(v *topology.View, id int) (topology.State, string) {
	r := &g.nodes[id]
	switch {
	case r.removed:
		return topology.Removed, "it is none of the nodes any more"
	case !r.heard:
		return topology.Unknown, "not sampled yet"
	case r.ambiguous:
		return topology.Ambiguous, r.why
	case r.moving:
		return topology.Unknown, r.why
	case !r.up && r.rejects:
		return topology.Rejecting, r.why
	case !r.up:
		return topology.Down, r.why
	case r.unsupported != "":
		return topology.Foreign, r.unsupported
	case v.System == 0:
		return topology.Unknown, "waiting for every node's first answer"
	case r.system != v.System:
		return topology.Foreign, fmt.Sprintf("system identifier %d, the cluster's is %d", r.system, v.System)
	case r.same != id:
		return topology.Duplicate, "the same server as " + v.Nodes[r.same].Address
	case id == v.Leader:
		return topology.Usable, r.warning
	case r.leader && r.at.Timeline < g.highest:
		return topology.Superseded, fmt.Sprintf("claims to lead timeline %d, but timeline %d exists", r.at.Timeline, g.highest)
	case g.isCopy(r):
		return topology.Superseded, copyReason(r.at.Timeline)
	case r.leader && g.ruling != nil && g.ruling.Leader == "":
		return topology.Unknown, fmt.Sprintf("leads timeline %d, and no decree names a leader yet", r.at.Timeline)
	case r.leader && g.ruling != nil:
		return topology.Superseded, fmt.Sprintf("claims to lead timeline %d, which no decree says", r.at.Timeline)
	case r.leader && g.disputed:
		return topology.Superseded, fmt.Sprintf("not the only node that claims to lead timeline %d", r.at.Timeline)
	case v.History.Timeline == 0:
		return topology.Unknown, "no leader seen yet"
	case !r.follows(v) && !r.told && !r.leader && r.begun.Since(r.watched) < introduction:
		return topology.Unknown, "its timeline is not known before its receiver has a connection"
	case !r.follows(v):
		return topology.Diverged, fmt.Sprintf("replayed %v and received %v, which is not on the history of timeline %d",
			r.at, r.received, v.History.Timeline)
	default:
		return r.state, cmp.Or(r.reason, r.warning)
	}
}
