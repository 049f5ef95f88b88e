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
	connOpenedAt topology.Instant // when the connection was open
	begun        topology.Instant // just before the sample was asked for
	ended        topology.Instant // when its answer had arrived

	system        uint64
	run           int64 // see topology.Node
	port          int   // likewise
	moved         bool  // the node's address led to another server before
	segmentSize   uint64
	unsupported   string // why no server built like this can be used; "" if it can
	canWaitForLSN bool   // it can be told to wait for a position
	loginWarning  string // why it would not let the watcher in like others; "" if it would

	leader   bool
	position lsn.Position
	received lsn.LSN     // by a follower; flushed, by a leader
	history  lsn.History // of a leader
	commits  lsn.LSN     // likewise; worked out by the ledger (commits.go)
	snapshot topology.Snapshot
	peers    peerCount

	lastNudge transactionID // set by the ledger

	hasWALSource         bool // a follower's receiver has a connection, or it needs none
	paused               bool // its replay is
	avoidsConflicts      bool // see topology.Node
	timelineFromReceiver bool // its receiver has told the timeline; else it may be on a newer one
}

// nodeRecord is what is remembered of one node. A sample outlives the connection
// it came from only as a memory of what the node claimed to be.
type nodeRecord struct {
	checked bool // has answered or failed at least once
	up      bool
	failure
	mayHaveRestarted bool   // it may have been restarted since it was sampled
	warning          string // why it would not let the watcher in, though it is up; "" if it would
	sample
	highestTimeline uint32 // the highest timeline it has shown, as one of its system
	receiverState
	lagStatus
	reason string // for the standing

	removed bool // it is none of the nodes any more

	canonicalID int // the node by which this very server is used; its own ID as a rule

	wasUsable     bool             // has been a usable follower
	usableAgainAt topology.Instant // when it became one again; 0: it never stopped being one
}

// failure says how a node could not be sampled.
type failure struct {
	detail    string
	silentAt  topology.Instant // the present, if nothing has come from it; else 0
	rejecting bool             // it answers, but takes no connections from anybody

	moving    bool // its address leads to another server, which has not been sampled yet
	ambiguous bool // its address leads to several servers
}

// viewBuilder decides, from what the nodes say, what the View shows: who leads, who
// may serve, and why not. It does no I/O and reads no clock. It is not safe for
// concurrent use.
//
// It takes nobody for the leader before every node has answered or failed once: the first
// to answer may be an old leader, or of another system.
type viewBuilder struct {
	limits        lagLimits
	flushHistory  flushHistory
	leaderHistory leaderHistory
	shares        readShares
	nodes         []nodeRecord
	// system is settled once a leader of it has been followed: after that no
	// majority of strangers can change it.
	systemFixed bool
	// highestTimeline is the highest timeline any node of the system has shown, leader
	// or follower. A claim to lead an older one is out of date, whatever its
	// position: the old leader may well have written more than the new one.
	highestTimeline uint32
	initialTimeline Timeline // the highest that was known at first
	// disputed is set while more than one node claims the highest timeline. Their
	// histories differ, so losing sight of one does not make the other right.
	disputed      bool
	ruling        *Ruling // who leads, if not the nodes themselves say so
	lastLeader    leaderTerm
	lastLeaderRun int64 // of the server that it was
	copies        leaderCopies
	lease         lease

	lastNudge transactionID
}

// leaderTerm is a leader that was found; without a timeline, a dispute.
type leaderTerm struct {
	node     int
	timeline uint32
}

// Ruling is what the proxies have agreed on: who leads the database.
type Ruling struct {
	Epoch    uint64 // of the decree that says so
	Leader   string // the node's address; "" for nobody
	Timeline uint32 // that it writes
}

// applyRuling makes r decide from now on who leads, and brings v into line with it.
func (b *viewBuilder) applyRuling(v *topology.View, r Ruling) {
	b.ruling = &r
	b.chooseCanonicalNodes(v)
	b.updateLeader(v)
	b.updateStates(v)
}

// lagNotMeasured is why a follower that may serve does not do so yet.
const lagNotMeasured = "lag not measured yet"

func newViewBuilder(nodes int, l lagLimits, t flushHistory) *viewBuilder {
	b := &viewBuilder{limits: l, flushHistory: t, leaderHistory: leaderHistory{markInterval: t.markInterval}, nodes: make([]nodeRecord, nodes)}
	for i := range b.nodes {
		b.nodes[i].canonicalID = i
	}
	return b
}

// applySample takes in an answer of node id and brings v into line with it.
func (b *viewBuilder) applySample(v *topology.View, id int, s sample) {
	r := &b.nodes[id]
	if r.up && s.begun < r.begun {
		return
	}
	if r.system != s.system {
		r.highestTimeline = 0
	}
	r.highestTimeline = max(r.highestTimeline, s.position.Timeline)
	if s.connOpenedAt != r.connOpenedAt {
		r.warning = s.loginWarning
	}
	if s.leader {
		s.lastNudge = b.lastNudge
		s.commits = s.commitsLSN(&r.sample)
	}
	newServer := !r.up || s.run != r.run
	if s.run != r.run {
		b.handleRunChange(r, &s)
	}
	r.checked, r.up, r.failure, r.mayHaveRestarted, r.sample = true, true, failure{}, false, s
	if newServer {
		b.chooseCanonicalNodes(v)
	}
	b.updateLeader(v)

	n := &v.Nodes[id]
	n.Role, n.Received = topology.RoleFollower, max(s.received, s.position.LSN)
	if s.leader {
		n.Role, n.Received = topology.RoleLeader, s.received
	}
	n.Run, n.Position, n.Waits, n.Patient = s.run, s.position, s.canWaitForLSN, s.avoidsConflicts && !s.leader
	n.Port = s.port
	n.Sampled, n.Watched, n.Silent, n.Commits = s.begun, s.connOpenedAt, 0, s.commits
	n.Lag, n.LagBytes, n.Fresh = 0, 0, 0
	was := r.state
	if v.Leader == id {
		b.flushHistory.add(s.begun, s.received)
		b.leaderHistory.add(id, s.begun, s.position.LSN)
	} else if r.isOnLeaderHistory(v) {
		behind := b.flushHistory.measureLag(s.position.LSN, s.received)
		if v.Leader == topology.NoLeader { // there is nobody to receive from
			r.receiverState = receiverState{}
		}
		behind.disconnectedFor, behind.paused = r.observe(s.hasWALSource, s.begun, b.limits.stablePeriod), s.paused
		n.Lag, n.LagBytes, n.Fresh = behind.time, behind.bytes, behind.freshAsOf
		r.lagStatus, r.reason = b.limits.nextStatus(r.lagStatus, behind, s.begun)
		r.recordUsableAgain(was, s.begun)
	} else {
		r.lagStatus, r.reason = lagStatus{}, lagNotMeasured
	}
	n.Share = b.shares.shareOf(id, r.usableAgainAt, s.begun)
	b.updateStates(v)
	b.updateVisibility(v, id)
}

// recordUsableAgain notes since when a follower that had been usable before is so again.
func (r *nodeRecord) recordUsableAgain(was topology.State, at topology.Instant) {
	if r.state != topology.Usable || was == topology.Usable {
		return
	}
	if r.wasUsable {
		r.usableAgainAt = at
	}
	r.wasUsable = true
}

// applyFailure notes that node id cannot be sampled. What was known of its position
// dies here: after a crash it may come back with an older one.
func (b *viewBuilder) applyFailure(v *topology.View, id int, f failure) {
	r := &b.nodes[id]
	r.checked, r.up, r.failure, r.warning = true, false, f, ""
	r.mayHaveRestarted = r.mayHaveRestarted || f.silentAt == 0
	r.caughtUpSince, r.receiverState = 0, receiverState{}
	if r.state == topology.Usable {
		r.lagStatus, r.reason = lagStatus{}, lagNotMeasured
	}
	n := &v.Nodes[id]
	since := n.Silent
	*n = topology.Node{ID: id, Address: n.Address, Role: n.Role, Run: n.Run, Port: n.Port, Share: n.Share}
	if f.silentAt != 0 {
		n.Silent = cmp.Or(since, f.silentAt)
	}
	b.chooseCanonicalNodes(v)
	b.updateLeader(v)
	b.updateStates(v)
}

// applyLoginError notes that node id is at work and does not let the watcher in, which has lost
// its connection: there is none left, say, or the password is another. A leader goes on
// as one. Only a restart can make something else of it, and none was seen; sessions that
// have a connection can write. Of a follower it has to be known how far it is.
func (b *viewBuilder) applyLoginError(v *topology.View, id int, why string) {
	r := &b.nodes[id]
	switch {
	case !r.leader || r.mayHaveRestarted:
		b.applyFailure(v, id, failure{detail: why})
		return
	case !r.up:
		b.applySample(v, id, r.sample)
	}
	b.setWarning(v, id, why)
}

// setWarning notes why node id, which is up, would not let the watcher in anew; "": it would.
func (b *viewBuilder) setWarning(v *topology.View, id int, why string) {
	b.nodes[id].warning = why
	b.updateStates(v)
}

// updateLeader decides which system this is and which node leads it.
func (b *viewBuilder) updateLeader(v *topology.View) {
	if b.ruling != nil && v.Epoch != b.ruling.Epoch { // nobody leads under it who is not found to
		v.Epoch, v.Leader = b.ruling.Epoch, topology.NoLeader
	}
	defer b.resetVisibility(v, currentTerm(v))
	ruled := b.ruling != nil && b.systemFixed
	if v.Leader == topology.NoLeader && !ruled && slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return !r.checked }) {
		return
	}
	if !b.systemFixed {
		b.chooseSystem(v)
	}
	if v.System == 0 {
		return
	}
	v.Leader = b.chooseLeader(v)
	b.advanceEpoch(v)
	if v.Leader == topology.NoLeader {
		return
	}
	leader := &b.nodes[v.Leader]
	b.systemFixed = true
	v.Segment = leader.segmentSize
	if v.History.Timeline != leader.history.Timeline {
		b.leaderHistory.archive(v, v.History.Timeline)
	}
	// What was read once stays true: a leader whose history cannot be read over a
	// new connection does not undo it.
	if leader.history.Known() || v.History.Timeline != leader.history.Timeline {
		v.History = leader.history
	}
}

// advanceEpoch begins a new epoch when another leader is found, or the same one on
// another timeline, and when it is not clear any more who leads. A leader that is
// lost from sight and comes back is no other.
func (b *viewBuilder) advanceEpoch(v *topology.View) {
	led := leaderTerm{node: v.Leader}
	switch {
	case b.ruling != nil:
		return
	case v.Leader != topology.NoLeader:
		leader := &b.nodes[v.Leader]
		led.timeline = leader.position.Timeline
		if led.timeline == b.lastLeader.timeline && leader.run != 0 && leader.run == b.lastLeaderRun { // by whatever name
			b.lastLeader.node = v.Leader
		}
		b.lastLeaderRun = leader.run
	case !b.disputed:
		return
	}
	if b.lastLeader != led {
		b.lastLeader = led
		v.Epoch++
	}
}

// chooseSystem takes the system that most nodes belong to; of equals, one that
// has a leader; of these, that of the node listed first. So one address that
// points into another cluster is the odd one out, even if it is a leader's.
func (b *viewBuilder) chooseSystem(v *topology.View) {
	most := 0
	for i := range b.nodes {
		system, weight, claim := b.nodes[i].system, 0, 0
		for j := range b.nodes {
			if b.nodes[j].system == system && b.nodes[j].canonicalID == j {
				weight += 2
				if b.nodes[j].leader {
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
func (b *viewBuilder) chooseLeader(v *topology.View) int {
	if b.initialTimeline.System == v.System {
		b.highestTimeline = max(b.highestTimeline, b.initialTimeline.Number)
	}
	for i := range b.nodes {
		if r := &b.nodes[i]; r.system == v.System {
			b.highestTimeline = max(b.highestTimeline, r.highestTimeline)
		}
	}
	if b.ruling != nil {
		return b.decreedLeader(v)
	}
	claims, leader := 0, topology.NoLeader
	for i := range b.nodes {
		r := &b.nodes[i]
		if r.belongsToCluster(v) && r.leader && r.canonicalID == i && !b.isLeaderCopy(r) && r.position.Timeline == b.highestTimeline && (r.up || b.disputed) {
			claims++
			leader = i
			if r.hasConflictingHistory(v.History) { // from one that has led, wherever it is now
				claims++
			}
		}
	}
	b.disputed = claims > 1
	if claims != 1 || !b.nodes[leader].up {
		return topology.NoLeader
	}
	return leader
}

// hasConflictingHistory reports whether the node's history is another than h of the same timeline: it
// was promoted without knowing of h's promotion, and so took the same number.
func (r *nodeRecord) hasConflictingHistory(h lsn.History) bool {
	return h.Timeline == r.history.Timeline && h.Known() && r.history.Known() && !slices.Equal(h.Ancestors, r.history.Ancestors)
}

// decreedLeader gives the node that leads by the decree, if it is up and agrees. One proxy may know a server
// by a name and another by one of the name's addresses, as long as they have not looked it up again: if no
// node has the decree's address, the only leader among those of that name is meant.
func (b *viewBuilder) decreedLeader(v *topology.View) int {
	ruled, leader := b.ruling.Leader, topology.NoLeader
	exact := slices.ContainsFunc(v.Nodes, func(n topology.Node) bool { return n.Address == ruled && !b.nodes[n.ID].removed })
	for i := range b.nodes {
		if a := v.Nodes[i].Address; a != ruled && (exact || servers.Node(a) != servers.Node(ruled)) {
			continue
		}
		i = b.nodes[i].canonicalID
		if r := &b.nodes[i]; i == leader || !r.up || !r.leader || !r.belongsToCluster(v) || b.isLeaderCopy(r) || r.position.Timeline != b.ruling.Timeline {
			continue
		}
		if leader != topology.NoLeader {
			return topology.NoLeader
		}
		leader = i
	}
	return leader
}

// belongsToCluster reports whether the node is of the system and can be used at all.
func (r *nodeRecord) belongsToCluster(v *topology.View) bool {
	return r.system == v.System && r.unsupported == ""
}

// isOnLeaderHistory reports whether what the node has applied, and what it has received
// and may apply at any moment, is on the leader's history.
func (r *nodeRecord) isOnLeaderHistory(v *topology.View) bool {
	end := lsn.Position{Timeline: r.position.Timeline, LSN: max(r.position.LSN, r.received)}
	return r.up && !r.leader && r.belongsToCluster(v) && v.History.Timeline != 0 && v.History.Contains(end)
}

// updateStates writes the state of every node, and the lease, into v.
func (b *viewBuilder) updateStates(v *topology.View) {
	b.updateLease(v)
	for i := range b.nodes {
		n := &v.Nodes[i]
		n.State, n.Detail = b.nodeState(v, i)
		if b.nodes[i].moved && (n.State == topology.Foreign || n.State == topology.Superseded || n.State == topology.Diverged) {
			n.Detail = "the address has moved to another server: " + n.Detail
		}
	}
}

// receiverGracePeriod is how long a follower may take to find its leader after a start: it tries
// every wal_retrieve_retry_interval, which is 5 s. Before that, its latest restartpoint may
// be all that tells its timeline, and that may be of the one before.
const receiverGracePeriod = 15 * time.Second

// nodeState says whether node id may serve, and if not, why not.
func (b *viewBuilder) nodeState(v *topology.View, id int) (topology.State, string) {
	r := &b.nodes[id]
	switch {
	case r.removed:
		return topology.Removed, "it is none of the nodes any more"
	case !r.checked:
		return topology.Unknown, "not sampled yet"
	case r.ambiguous:
		return topology.Ambiguous, r.detail
	case r.moving:
		return topology.Unknown, r.detail
	case !r.up && r.rejecting:
		return topology.Rejecting, r.detail
	case !r.up:
		return topology.Down, r.detail
	case r.unsupported != "":
		return topology.Foreign, r.unsupported
	case v.System == 0:
		return topology.Unknown, "waiting for every node's first answer"
	case r.system != v.System:
		return topology.Foreign, fmt.Sprintf("system identifier %d, the cluster's is %d", r.system, v.System)
	case r.canonicalID != id:
		return topology.Duplicate, "the same server as " + v.Nodes[r.canonicalID].Address
	case id == v.Leader:
		return topology.Usable, r.warning
	case r.leader && r.position.Timeline < b.highestTimeline:
		return topology.Superseded, fmt.Sprintf("claims to lead timeline %d, but timeline %d exists", r.position.Timeline, b.highestTimeline)
	case b.isLeaderCopy(r):
		return topology.Superseded, leaderCopyDetail(r.position.Timeline)
	case r.leader && b.ruling != nil && b.ruling.Leader == "":
		return topology.Unknown, fmt.Sprintf("leads timeline %d, and no decree names a leader yet", r.position.Timeline)
	case r.leader && b.ruling != nil:
		return topology.Superseded, fmt.Sprintf("claims to lead timeline %d, which no decree says", r.position.Timeline)
	case r.leader && b.disputed:
		return topology.Superseded, fmt.Sprintf("not the only node that claims to lead timeline %d", r.position.Timeline)
	case v.History.Timeline == 0:
		return topology.Unknown, "no leader seen yet"
	case !r.isOnLeaderHistory(v) && !r.timelineFromReceiver && !r.leader && r.begun.Since(r.connOpenedAt) < receiverGracePeriod:
		return topology.Unknown, "its timeline is not known before its receiver has a connection"
	case !r.isOnLeaderHistory(v):
		return topology.Diverged, fmt.Sprintf("replayed %v and received %v, which is not on the history of timeline %d",
			r.position, r.received, v.History.Timeline)
	default:
		return r.state, cmp.Or(r.reason, r.warning)
	}
}
