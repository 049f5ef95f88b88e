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

// sample is the result of one health check of a node, together with the server properties that are
// read once per connection.
type sample struct {
	connOpenedAt topology.Instant // when the monitor connection was opened
	begun        topology.Instant // taken just before the query was sent
	ended        topology.Instant // when the response arrived

	system        uint64
	run           int64 // the server's start time; see topology.Node.Run
	port          int   // the server's port setting
	moved         bool  // the node's address previously led to another server
	segmentSize   uint64
	unsupported   string // why the server's build is unsupported; "" if it is supported
	canWaitForLSN bool   // the server supports WAIT FOR LSN
	loginWarning  string // why the server refused an ordinary connection; "" if it did not

	checkpoint lsn.LSN // the result of servers.CheckpointQuery when the connection was opened; 0 if unknown

	leader   bool
	position lsn.Position
	received lsn.LSN     // receive LSN of a follower, flush LSN of a leader
	history  lsn.History // without ancestors if it could not be read
	commits  lsn.LSN     // for a leader, an LSN that covers all its commits; computed when the View is built
	snapshot topology.Snapshot
	peers    peerCount

	leadsForPeer bool // another proxy has found that this rival had every commit, and uses it as its leader

	// the LSN at which a leader was promoted; queried only if its timeline history is unavailable,
	// and 0 if unknown
	promotedAt lsn.LSN
	lastNudge  transactionID // the watcher's last transaction that forced a WAL flush; set by the viewBuilder

	hasWALSource         bool // the follower's WAL receiver is connected, or the follower does not use streaming replication
	paused               bool // WAL replay is paused
	avoidsConflicts      bool // the follower is configured to avoid cancelling reads for recovery conflicts
	timelineFromReceiver bool // the WAL receiver reported the timeline; if false, the real timeline may be newer

	upstream upstreamReport // set only for a follower, while the leader is not being sampled
}

// nodeRecord holds what is known about one node, for building the View. After the monitor
// connection is lost, the embedded health check result only records what the node last claimed to
// be.
type nodeRecord struct {
	checked bool // at least one health check has succeeded or failed
	up      bool
	failure
	mayHaveRestarted bool   // the server may have restarted since its last sample
	warning          string // why the server, although up, refuses new monitor connections; "" if it accepts them
	sample
	highestTimeline  uint32           // highest timeline that the node has reported for its current system identifier
	followedTimeline uint32           // highest timeline on which the server has been seen as a follower since it started
	ledTimeline      uint32           // the latest timeline on which the node was accepted as the leader
	lostLedTimeline  bool             // it has since been a follower without any WAL of that timeline
	primaryTimeline  uint32           // the latest timeline on which it has accepted writes
	primarySince     topology.Instant // when a sample first showed it as a primary on its timeline
	earlier          lsn.Position     // its position in the sample before the latest
	earlierBegun     topology.Instant // when that sample began
	streamedEarlier  bool             // it was streaming in that sample
	receivedAt       topology.Instant // when a sample last found a higher receive LSN
	receiverSince    topology.Instant // since when each sample has had its timeline from a WAL receiver
	ownTimeline      uint32           // the first timeline on which it has accepted writes without being the leader, until it has rejoined
	wasFollower      bool             // the node has been seen as a follower
	hadEveryCommit   bool             // see topology.Node.HadEveryCommit
	outlived         bool             // the leader was sampled while the node was its rival
	stray            bool             // see isStrayFollower
	doubt            doubt
	leadership       leadership
	receiverState
	lagStatus
	reason string // why the follower's lag keeps it from serving reads; "" if it does not

	removed bool // SetNodes has removed the node

	canonicalID int // ID of the node through which the server is used if several nodes refer to it; usually this node's own ID

	wasUsable     bool             // the node has been a usable follower at some time
	usableAgainAt topology.Instant // when the follower last became usable again; 0 if it never had to recover
}

// failure describes why a node could not be sampled.
type failure struct {
	detail    string
	silentAt  topology.Instant // time of the failure if the host did not respond at all; otherwise 0
	refusedAt topology.Instant // time of the failure if the host refused the connection; otherwise 0
	rejecting bool             // the server responds, but rejects all new connections

	moving    bool // the address leads to another server, which has not been sampled yet
	ambiguous bool // the address leads to several servers
}

// viewBuilder turns samples into the View: it determines the leader, which nodes may serve, and why
// the others may not. It does no I/O and reads no clock. It is not safe for concurrent use;
// Watcher.mu guards it.
//
// It chooses no leader before every node has responded or failed once, because the first node to
// respond may be a former leader or belong to another database system.
type viewBuilder struct {
	limits        lagLimits
	flushHistory  flushHistory
	unobserved    unobservedLeader
	leaderHistory leaderLSNHistory
	historySource historySource
	historyRun    int64 // start time of the leader that the View's history belongs to
	shares        readShares
	drained       map[topology.DrainCause][]string // addresses that are out of read rotation
	dead          []string                         // addresses of the servers that are declared dead
	unchecked     []string                         // see Watcher.SetUnchecked
	nodes         []nodeRecord
	// systemFixed is set once a leader has been accepted. From then on the cluster's system
	// identifier cannot change, even if most nodes report another one.
	systemFixed bool
	// highestTimeline is the highest timeline that any node of the system, leader or follower, has
	// reported. A node that claims to lead an older timeline is a former leader regardless of its
	// LSN, since it may have written more WAL than the new leader.
	highestTimeline     uint32
	rivalTimeline       uint32                // the highest timeline that is ignored because the leader is kept; see rival.go
	unexplainedTimeline uint32                // a follower's timeline that keeps the leader from being used; see rival.go
	doubtedTimeline     uint32                // see mayFollowUnseenSuccessor
	initialTimeline     Timeline              // the newest timeline seen before this Watcher was created
	acknowledged        func() []lsn.Position // see Options.Acknowledged
	contest             contest
	solitude            solitude
	suspension          suspension
	// unseenLeader is the result of explainUnseenLeader.
	unseenLeader string
	// disputed is set while more than one node claims to lead the highest timeline. Their histories
	// differ, so the dispute continues even if one of them becomes unreachable.
	disputed      bool
	ruling        *Ruling // the proxies' agreed leader record; nil if the roles that the nodes report determine the leader
	lastLeader    leaderTerm
	lastLeaderRun int64 // start time of the most recent leader's server
	copies        leaderCopies
	lease         soleProxyLease

	lastNudge transactionID
}

// leaderTerm identifies a leader by node and timeline. In the record of the most recent leader
// (viewBuilder.lastLeader), a zero timeline means that several nodes claimed to be the leader.
type leaderTerm struct {
	node     int
	timeline uint32
}

// Ruling is the leader record: the proxies' agreement on which node is the leader.
type Ruling struct {
	Epoch    uint64 // epoch of the leader record
	System   uint64 // the cluster's system identifier; 0 if none is recorded
	Leader   string // the leader's address; "" if there is no leader
	Timeline uint32 // the leader's timeline
	Promotes bool   // the proxies replace a leader that has failed
}

// applyLeaderDecision stores r, the leader record that the proxies have agreed on, and updates the
// leader and the node states in v to match it.
func (b *viewBuilder) applyLeaderDecision(v *topology.View, r Ruling) {
	b.ruling = &r
	b.deduplicateNodes(v)
	b.updateLeader(v)
	b.updateNodeStates(v)
}

// lagNotMeasured is the detail of a follower that serves no reads because its lag has not been
// evaluated yet.
const lagNotMeasured = "lag has not been measured yet"

func newViewBuilder(nodes int, l lagLimits, t flushHistory) *viewBuilder {
	b := &viewBuilder{limits: l, flushHistory: t, leaderHistory: leaderLSNHistory{markInterval: t.markInterval}, nodes: make([]nodeRecord, nodes)}
	for i := range b.nodes {
		b.nodes[i].canonicalID = i
	}
	return b
}

// applySample records a sample of node id and updates v. It ignores a sample that is older than the
// node's current one.
func (b *viewBuilder) applySample(v *topology.View, id int, s sample) {
	r := &b.nodes[id]
	if r.up && s.begun < r.begun {
		return
	}
	if r.system != s.system {
		r.highestTimeline, r.ledTimeline, r.primaryTimeline, r.ownTimeline, r.wasFollower, r.doubt = 0, 0, 0, 0, false, doubt{}
	}
	if r.leadership.update(&s); b.isRegressedLeader(r) {
		r.doubt = doubt{active: true} // it may restart as a follower
	}
	if !r.up || !r.timelineFromReceiver || s.position.Timeline != r.position.Timeline {
		r.receiverSince = s.begun
	}
	r.earlier, r.earlierBegun, r.streamedEarlier = r.position, r.begun, r.up && r.isStreaming()
	if s.received > r.received {
		r.receivedAt = s.begun
	}
	r.outlived, r.hadEveryCommit = r.outlived && s.leader, r.hadEveryCommit && s.leader && s.position.Timeline == r.position.Timeline
	if !s.leader {
		// Without a WAL receiver, a former leader may report the timeline of its last checkpoint.
		r.lostLedTimeline = s.position.Timeline < r.ledTimeline && (s.timelineFromReceiver || v.NumberedHistory().Contains(s.position))
	}
	r.recordRole(&s, v.TimelineNumber(v.History.Timeline))
	r.highestTimeline = max(r.highestTimeline, s.position.Timeline)
	if s.connOpenedAt != r.connOpenedAt {
		r.warning = s.loginWarning
	}
	if s.leader {
		s.lastNudge = b.lastNudge
		s.commits = s.latestCommitLSN(&r.sample)
	}
	r.recordFollowedTimeline(&s)
	newServer := !r.up || s.run != r.run
	if s.run != r.run {
		b.handleServerRestart(r, &s)
	}
	r.checked, r.up, r.failure, r.mayHaveRestarted, r.sample = true, true, failure{}, false, s
	if newServer {
		b.deduplicateNodes(v)
	}
	b.updateLeader(v)

	if v.Leader != topology.NoLeader {
		r.doubt.update(&s, b.nodes[v.Leader].received)
	}

	n := &v.Nodes[id]
	n.Role, n.Received = topology.RoleFollower, max(s.received, s.position.LSN)
	if s.leader {
		n.Role, n.Received = topology.RoleLeader, s.received
	}
	n.Run, n.Position, n.Waits, n.Patient = s.run, s.position, s.canWaitForLSN, s.avoidsConflicts && !s.leader
	if s.leader && r.ledTimeline == s.position.Timeline || r.isOnLeaderTimelineHistory(v) {
		n.Position.Timeline = v.TimelineID(s.position.Timeline)
	}
	n.Port, n.Regressed = s.port, b.isRegressedLeader(r) && !b.isUnpromotedCopyOfLeader(r)
	n.Sampled, n.Watched, n.Silent, n.Commits = s.begun, s.connOpenedAt, 0, s.commits
	n.Lag, n.LagBytes, n.Fresh, n.LagAssumed, n.Unreachable = 0, 0, 0, false, 0
	was := r.state
	if v.Leader == id {
		r.leadership.record(&s, b.hasFollowerBehind(v, r))
		b.flushHistory.recordFlushLSN(s.begun, s.received)
		b.unobserved = unobservedLeader{node: id}
		b.leaderHistory.recordInsertLSN(id, s.begun, s.position.LSN)
	} else if r.isOnLeaderTimelineHistory(v) {
		behind := b.measureFollowerLag(v, r)
		if v.Leader == topology.NoLeader { // without a leader, the WAL receiver is expected to be disconnected
			r.receiverState = receiverState{}
		}
		behind.disconnectedFor, behind.paused = r.recordConnectionState(s.hasWALSource, s.begun, b.limits.stablePeriod), s.paused
		n.Lag, n.LagBytes, n.Fresh = behind.time, behind.bytes, behind.freshAsOf
		r.lagStatus, r.reason = b.limits.computeLagStatus(r.lagStatus, behind, s.begun)
		n.LagAssumed = r.state == topology.Lagging && isLeaderUnobserved(v, s.begun, b.limits.leaderTimeout) && b.limits.allowKnownLag(behind)
		r.recordRecoveryTime(was, s.begun)
	} else {
		r.lagStatus, r.reason = lagStatus{}, lagNotMeasured
	}
	n.Share = b.shares.computeNodeShare(id, r.usableAgainAt, s.begun)
	b.updateNodeStates(v)
	b.updateCommitVisibility(v, id)
}

// recordRecoveryTime records the time at which a formerly usable follower became usable again, which
// begins its slow start.
func (r *nodeRecord) recordRecoveryTime(was topology.State, at topology.Instant) {
	if r.state != topology.Usable || was == topology.Usable {
		return
	}
	if r.wasUsable {
		r.usableAgainAt = at
	}
	r.wasUsable = true
}

// applyFailure records that node id cannot be sampled, and updates v. The node's position is
// cleared, because after a crash the server may return with an older one.
func (b *viewBuilder) applyFailure(v *topology.View, id int, f failure) {
	r := &b.nodes[id]
	r.checked, r.up, r.failure, r.warning = true, false, f, ""
	r.mayHaveRestarted = r.mayHaveRestarted || f.silentAt == 0
	r.caughtUpSince, r.receiverState = 0, receiverState{}
	if r.state == topology.Usable {
		r.lagStatus, r.reason = lagStatus{}, lagNotMeasured
	}
	n := &v.Nodes[id]
	since, unreachable := n.Silent, n.Unreachable
	*n = topology.Node{ID: id, Address: n.Address, Role: n.Role, Run: n.Run, Port: n.Port, Share: n.Share}
	if f.silentAt != 0 {
		n.Silent = cmp.Or(since, f.silentAt)
	}
	if f.silentAt != 0 || f.refusedAt != 0 { // for a silent node, a ping decides
		n.Unreachable = cmp.Or(unreachable, f.refusedAt)
	}
	b.deduplicateNodes(v)
	b.updateLeader(v)
	b.updateNodeStates(v)
}

// applyLoginError records that node id is running but refuses the watcher's attempt to reconnect,
// for example because it has no free slot or the password has changed. A leader remains the leader
// unless it may have restarted: only a restart can change its role, and sessions that have a
// connection can still write. A follower is marked Down, because its replay LSN is unknown.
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

// setWarning records the reason why a running node refuses new monitor connections. An empty reason
// clears the warning.
func (b *viewBuilder) setWarning(v *topology.View, id int, why string) {
	b.nodes[id].warning = why
	b.updateNodeStates(v)
}

// updateLeader determines the cluster's system identifier, leader and timeline history, and writes
// them into v.
func (b *viewBuilder) updateLeader(v *topology.View) {
	// after the leader record changes, there is no leader until a node is found to match it
	if b.ruling != nil && v.Epoch != b.ruling.Epoch {
		v.Epoch, v.Leader = b.ruling.Epoch, topology.NoLeader
	}
	defer b.resetCommitVisibilityIfLeaderChanged(v, leaderAndTimeline(v))
	ruled := b.ruling != nil && b.systemFixed
	if v.Leader == topology.NoLeader && !ruled && slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return !r.checked }) {
		return
	}
	if !b.systemFixed {
		b.chooseSystemID(v)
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
	was := v.History.Timeline
	if b.updateTimelineHistory(v); v.History.Timeline != was {
		b.leaderHistory.archiveInView(v, was)
	}
	v.Repromoted = len(v.Reigns) > 0 && v.Reigns[len(v.Reigns)-1].Node == v.Leader
}

// advanceEpoch increments v.Epoch when the leader or its timeline changes, when several nodes begin to claim
// the leader's role, or when another server may lead a newer timeline. A leader that becomes unreachable and returns does not start a
// new epoch. advanceEpoch does nothing if the proxies have an agreed leader record, which has its
// own epoch.
func (b *viewBuilder) advanceEpoch(v *topology.View) {
	led := leaderTerm{node: v.Leader}
	switch {
	case b.ruling != nil:
		return
	case v.Leader != topology.NoLeader:
		leader := &b.nodes[v.Leader]
		led.timeline = leader.position.Timeline
		if led.timeline == b.lastLeader.timeline && leader.run != 0 && leader.run == b.lastLeaderRun { // the same server, possibly under another node ID
			b.lastLeader.node = v.Leader
		}
		b.lastLeaderRun = leader.run
	case b.lastLeader.timeline != 0 && b.mayHaveLeaderAfter(b.lastLeader.timeline):
		// Sessions that hold a connection must stop too.
	case !b.disputed:
		return
	}
	if b.lastLeader != led {
		b.lastLeader = led
		v.Epoch++
	}
}

func (b *viewBuilder) chooseSystemID(v *topology.View) {
	if b.ruling != nil && b.ruling.System != 0 {
		v.System = b.ruling.System
		return
	}
	var votes []topology.SystemVote
	for i := range b.nodes {
		if r := &b.nodes[i]; r.canonicalID == i && !r.removed {
			votes = append(votes, topology.SystemVote{System: r.system, Leader: r.leader})
		}
	}
	v.System = cmp.Or(topology.ChooseSystem(votes, b.initialTimeline.System), v.System)
}

// chooseLeader returns the ID of the leader, or NoLeader. If the proxies have no agreed leader
// record, the leader is the only node that claims to lead the highest timeline ever seen, provided
// that it is up.
func (b *viewBuilder) chooseLeader(v *topology.View) int {
	b.updateHighestTimeline(v)
	v.LeaderSuspended = b.suspension != suspension{}
	if b.ruling != nil {
		return b.findAgreedLeader(v)
	}
	if b.contest != noContest || b.unseenLeader != "" || b.unexplainedTimeline != 0 || v.LeaderSuspended {
		return topology.NoLeader
	}
	claims, leader := 0, topology.NoLeader
	for i := range b.nodes {
		r := &b.nodes[i]
		if r.belongsToCluster(v) && r.leader && r.canonicalID == i && !b.isUnpromotedCopyOfLeader(r) && r.position.Timeline == b.highestTimeline && (r.up || b.disputed) {
			claims++
			leader = i
			// A history that differs from that of an earlier leader of this timeline counts as a
			// second claim, even if that leader is unreachable.
			replacesItself := r.ledTimeline == r.position.Timeline && r.lostLedTimeline
			if !b.historySource.isInferred() && r.hasConflictingHistory(v.NumberedHistory()) && !b.isFollowedByFormerLeader(r) && !replacesItself {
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

// isFollowedByFormerLeader reports whether a node that has led a timeline with the claimant's number has been
// rejoined to the claimant. Being a follower is not enough, because a crashed leader may recover as one.
func (b *viewBuilder) isFollowedByFormerLeader(claimant *nodeRecord) bool {
	timeline := claimant.position.Timeline
	return slices.ContainsFunc(b.nodes, func(r nodeRecord) bool {
		return r.up && !r.leader && r.ledTimeline == timeline && r.history.Timeline == timeline && r.history.Known() && !r.history.ConflictsWith(claimant.history)
	})
}

// hasConflictingHistory reports whether the node has the same timeline ID as h but different
// ancestors. This happens when a server is promoted without knowing of an earlier promotion.
func (r *nodeRecord) hasConflictingHistory(h lsn.History) bool {
	return h.Timeline == r.history.Timeline && h.ConflictsWith(r.history)
}

// findAgreedLeader returns the node that the proxies' leader record names, if that node is up and
// leads the recorded timeline. Otherwise it returns NoLeader. One proxy may know a server by a host
// name and another by one of its IP addresses, until both have resolved the name again. So if no
// node has exactly the recorded address, the only leader among the nodes with the same host name is
// chosen.
func (b *viewBuilder) findAgreedLeader(v *topology.View) int {
	ruled, leader := b.ruling.Leader, topology.NoLeader
	exact := slices.ContainsFunc(v.Nodes, func(n topology.Node) bool { return n.Address == ruled && !b.nodes[n.ID].removed })
	for i := range b.nodes {
		if a := v.Nodes[i].Address; a != ruled && (exact || servers.ConfiguredAddress(a) != servers.ConfiguredAddress(ruled)) {
			continue
		}
		i = b.nodes[i].canonicalID
		if r := &b.nodes[i]; i == leader || !r.up || !r.leader || !r.belongsToCluster(v) || b.isUnpromotedCopyOfLeader(r) || b.isRegressedLeader(r) ||
			r.position.Timeline != b.ruling.Timeline || b.isDeclaredDead(v, i) {
			continue
		}
		if leader != topology.NoLeader {
			return topology.NoLeader
		}
		leader = i
	}
	return leader
}

// belongsToCluster reports whether the node has the cluster's system identifier and a supported
// build.
func (r *nodeRecord) belongsToCluster(v *topology.View) bool {
	return r.system == v.System && r.unsupported == ""
}

// isOnLeaderTimelineHistory reports whether the node is a running follower whose WAL lies on the leader's
// timeline history. That includes WAL that is received but not yet replayed, which the node may
// replay at any moment.
func (r *nodeRecord) isOnLeaderTimelineHistory(v *topology.View) bool {
	end := lsn.Position{Timeline: r.position.Timeline, LSN: max(r.position.LSN, r.received)}
	history := v.NumberedHistory()
	return r.up && !r.leader && r.belongsToCluster(v) && history.Timeline != 0 && history.Contains(end) && !history.ConflictsWith(r.history) && !r.doubt.active
}

// updateNodeStates writes the state of every node into v. It also updates the time until which this
// proxy may assume that no other proxy is running.
func (b *viewBuilder) updateNodeStates(v *topology.View) {
	b.updateSoleProxyLease(v)
	for i := range b.nodes {
		n := &v.Nodes[i]
		n.State, n.Detail = b.computeNodeState(v, i)
		n.WasAhead = b.nodes[i].doubt.wasAhead && !b.nodes[i].leader
		n.HadEveryCommit = b.nodes[i].hadEveryCommit
		if b.nodes[i].moved && (n.State == topology.Foreign || n.State == topology.Superseded || n.State == topology.Diverged) {
			n.Detail = "the address has moved to another server: " + n.Detail
		}
	}
	b.markDrainedNodes(v)
}

// receiverGracePeriod is how long a restarted follower may take to connect to its leader; it
// retries every wal_retrieve_retry_interval (5 s by default). Until it connects, its timeline is
// known only from its latest restartpoint, which may be on the previous timeline.
const receiverGracePeriod = 15 * time.Second

// computeNodeState returns the state of node id and a human-readable explanation.
func (b *viewBuilder) computeNodeState(v *topology.View, id int) (topology.State, string) {
	r := &b.nodes[id]
	switch {
	case r.removed:
		return topology.Removed, "removed from the configured nodes"
	case !r.checked:
		return topology.Unknown, "waiting for the first health check"
	case b.isDeclaredDead(v, id) && !r.up:
		return topology.Down, "declared dead"
	case b.isDeclaredDead(v, id):
		return topology.Diverged, "declared dead, although it responds"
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
		return topology.Unknown, "waiting for the first health check of every node"
	case r.system != v.System:
		return topology.Foreign, fmt.Sprintf("system identifier %d differs from the cluster's system identifier %d", r.system, v.System)
	case r.canonicalID != id:
		return topology.Duplicate, "the same server as " + v.Nodes[r.canonicalID].Address
	case id == v.Leader:
		return topology.Usable, r.warning
	case r.leader && r.position.Timeline < b.highestTimeline:
		return topology.Superseded, fmt.Sprintf("runs as a primary on timeline %d, but the newer timeline %d exists", r.position.Timeline, b.highestTimeline)
	case b.isUnpromotedCopyOfLeader(r):
		return topology.Superseded, describeUnpromotedLeaderCopy(r.position.Timeline)
	case b.isRegressedLeader(r):
		return topology.Superseded, "has restarted without WAL that it had written before, as after a restore"
	case r.leader && b.ruling != nil && b.ruling.Leader == "":
		return topology.Unknown, fmt.Sprintf("runs as a primary on timeline %d, but the proxies have not agreed on a leader yet", r.position.Timeline)
	case r.leader && b.ruling != nil:
		return topology.Superseded, fmt.Sprintf("runs as a primary on timeline %d, but is not the leader that the proxies agreed on", r.position.Timeline)
	case r.leader && b.unseenLeader != "":
		return topology.Superseded, b.unseenLeader
	case r.leader && b.contest != noContest:
		return topology.Superseded, fmt.Sprintf("the primaries of timelines %d and %d have different commits, and nothing shows which is the leader: stop the wrong one and its followers", b.highestTimeline, b.rivalTimeline)
	case r.leader && r.position.Timeline < b.unexplainedTimeline:
		return topology.Superseded, fmt.Sprintf("runs as a primary on timeline %d, but another server has timeline %d: make every node reachable; if that does not help, stop the servers of the wrong timeline", r.position.Timeline, b.unexplainedTimeline)
	case r.leader && r.position.Timeline > b.highestTimeline:
		return topology.Superseded, fmt.Sprintf("runs as a primary on timeline %d, but may lack commits of the leader; it replaces the leader if that is stopped", r.position.Timeline)
	case r.leader && v.LeaderSuspended:
		return topology.Unknown, "its last commits are being compared with a primary on a newer timeline"
	case r.leader && b.disputed:
		return topology.Superseded, fmt.Sprintf("more than one node runs as a primary on timeline %d", r.position.Timeline)
	case v.History.Timeline == 0:
		return topology.Unknown, "no leader has been found yet"
	case r.doubt.active && !r.leader:
		return topology.Unknown, "may hold other WAL than the leader under the same timeline number, until it has replayed new WAL"
	case !r.isOnLeaderTimelineHistory(v) && !r.timelineFromReceiver && !r.leader && r.begun.Since(r.connOpenedAt) < receiverGracePeriod:
		return topology.Unknown, "timeline is unknown until the WAL receiver connects"
	case !r.isOnLeaderTimelineHistory(v):
		return topology.Diverged, fmt.Sprintf("WAL replayed to %v and received to %v is not part of the history of the leader's timeline %d",
			r.position, r.received, v.TimelineNumber(v.History.Timeline))
	case b.isListed(v, id, b.unchecked):
		return topology.Diverged, "may hold lost changes from its time as the leader, until its agent has cleared or rejoined it"
	default:
		return r.state, cmp.Or(r.reason, r.warning)
	}
}
