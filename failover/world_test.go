package failover

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// world is a model of a PostgreSQL cluster and its coordinator, used to test Next. It runs in
// virtual time.
type world struct {
	t        failureReporter
	now      topology.Instant
	settings Settings
	decree   Decree
	servers  []*server
	voters   int
	mayWrite []bool // for each proxy, whether it holds a write lease

	// The coordinator's local state.
	since               topology.Instant
	mark                lsn.LSN
	seen                []Node
	wish                *Wish
	leaderSeenAt, began topology.Instant // when the leader was last seen, and when this coordinator started
	uncertain           bool             // a server started just before the leader was lost and has since been rebuilt
	recorded            bool
	sight               Sight
	acked               []lsn.Position
	requests            PromotionRequests
	atLoss              *Change

	stored *StoredSync
	stores int // number of times that the synchronous set was stored
	dead   []Declaration

	history []election.Failover
	hook    simulatedFenceHook

	commits   int               // number of commits so far
	runs      int64             // counter for server start times and marker names
	lastAcked commit            // the last commit acknowledged to a client
	holders   []*disk           // disks of the leader's listed standbys at its last check
	needed    int               // number of standbys that must confirm each commit
	promoted  map[uint32]string // address of the server promoted to each timeline
	measured  map[string]bool   // servers that were reachable when the target was chosen
	records   []Change
	refused   []string
	log       []string
	before    func(Step) bool // called before each step; returning false skips the step
	injectBug func(*Input)    // if not nil, corrupts the plan's input
}

// failureReporter is the common part of testing.T and rapid.T.
type failureReporter interface {
	Errorf(format string, args ...any)
	Helper()
}

// commit is a committed transaction and the LSN of the end of its commit record.
type commit struct {
	number int
	end    lsn.LSN
}

// disk is a server's storage, which gives the server its identity. A base backup or a rewind
// creates a new disk.
type disk struct {
	commits []commit
	mark    string // name of the marker slot
}

// server is a simulated PostgreSQL server. An unconfigured server streams but is not one of the
// proxy's nodes.
type server struct {
	*disk
	address                   string
	name                      string // application_name and cluster_name
	unconfigured              bool
	run                       int64 // distinguishes one start of the server from another
	started                   topology.Instant
	streamingRun, upstreamRun int64 // its run and its upstream's run when it was last seen streaming
	running                   bool
	starting                  bool // refuses connections (57P03) and does not stream yet
	up, frozen, leader        bool
	timeline                  uint32
	ancestors                 []lsn.Switch
	received, replayed        lsn.LSN
	upstream                  string
	detached, fenced          bool
	detachedIn                uint64
	catchingUp                bool // upstream was set by the step CatchUp
	priority                  int
	agent                     bool
	crashesOnPromotion        bool
	cutFromFollowers          bool // the server answers the proxies, but no follower reaches it
	slow                      bool // replay is paused
	names                     string
	refuses                   map[Do]string
	lastHeard                 topology.Instant // time of the last message from the leader
}

func newWorld(t failureReporter, servers, voters int) *world {
	w := &world{
		t: t, now: topology.Instant(time.Hour), voters: voters, promoted: map[uint32]string{},
		settings: Settings{Mode: Promote, Timeout: 3 * time.Second, MaxLost: 1 << 20, Drain: 10 * time.Second},
	}
	for i := range servers {
		w.servers = append(w.servers, &server{
			disk: &disk{}, address: fmt.Sprintf("n%d:5432", i+1), name: fmt.Sprintf("n%d", i+1), up: true, timeline: 1,
			received: 1000, replayed: 1000, upstream: "n1:5432", refuses: map[Do]string{},
		})
	}
	w.servers[0].leader, w.servers[0].upstream = true, ""
	w.decree = Decree{Epoch: 1, System: 7, Leader: "n1:5432", Timeline: 1}
	w.mayWrite = slices.Repeat([]bool{true}, voters)
	w.replaceCoordinator()
	w.checkServers()
	return w
}

func (w *world) serverAt(address string) *server {
	for _, s := range w.servers {
		if s.address == address {
			return s
		}
	}
	return nil
}

// isResponsive reports whether the server is running and accepts connections.
func (s *server) isResponsive() bool { return s.up && !s.frozen && !s.starting }

// replaceCoordinator simulates a new coordinator, which has no local state.
func (w *world) replaceCoordinator() {
	w.since, w.mark, w.recorded = 0, 0, false
	w.seen, w.began, w.atLoss = nil, w.now, nil
	w.requests, w.hook.state = PromotionRequests{}, FenceHook{}
	for _, s := range w.servers {
		if !s.unconfigured {
			w.seen = append(w.seen, Node{Address: s.address, Refused: map[Do]string{}})
		}
	}
}

// checkServers simulates a health check of every server.
func (w *world) checkServers() {
	for _, s := range w.servers {
		if s.up && !s.running {
			w.runs++
			s.run, s.started = w.runs, w.now
		}
		s.running = s.up
	}
	for i := range w.seen {
		s, n := w.servers[i], &w.seen[i]
		if !s.isResponsive() {
			how := Closed
			if s.frozen {
				how = Mute
			} else if s.starting {
				how = Refused
			}
			*n = n.Without(w.now, how, "no answer")
			continue
		}
		streams := w.isStreaming(s)
		if streams {
			s.streamingRun, s.upstreamRun, s.timeline = s.run, w.serverAt(s.upstream).run, w.serverAt(s.upstream).timeline
			s.ancestors = w.serverAt(s.upstream).ancestors
			if w.serverAt(s.upstream).leader {
				s.lastHeard = w.now
			}
		}
		next := Node{
			Address: s.address, Host: s.address, Seen: w.now, Identity: Identity{Mark: s.mark, Run: s.run}, System: 7, Follower: !s.leader, Timeline: s.timeline,
			Received: s.received, Replayed: s.replayed,
			Held: s.slow, Streaming: streams, Receiving: streams, Heard: w.now.Since(s.lastHeard),
			Sender: s.upstream, Upstream: s.upstream, Quieted: s.detached, QuietedIn: s.detachedIn, Fenced: s.fenced,
			Names: s.names, Name: s.name, Refused: n.Refused,
		}
		if s.detached {
			next.Upstream = ""
		} else if s.catchingUp {
			next.Upstream, next.CatchUpFrom = "", s.upstream
		}
		*n = next.After(n)
		n.setHistory(lsn.History{Ancestors: s.ancestors}, true)
	}
	// A starting server refuses at least one check before it streams.
	defer func() {
		for _, s := range w.servers {
			s.starting = false
		}
	}()
	// Update the report on the leader, which is the same for all simulated proxies.
	about := w.decree.Leader
	if about == "" && w.decree.Change != nil {
		about = w.decree.Change.Old
	}
	if w.sight.Leader != about {
		w.sight = Sight{Leader: about, Timeline: w.decree.Timeline}
	}
	if s := w.serverAt(about); s != nil && s.leader && w.seen[slices.Index(w.servers, s)].isReachable() {
		w.sight.Silent, w.sight.End, w.sight.Timeline = 0, s.received, s.timeline
		w.holders, w.needed = nil, 0
		if r, ok := parseSyncStandbyNames(s.names); ok {
			w.needed = r.count
			for _, f := range w.standbys(s, r) {
				if f.streamingRun == f.run && f.mark != "" && !w.sharesMarker(f) { // otherwise the standby cannot be identified later
					w.holders = append(w.holders, f.disk)
				} else {
					w.holders = append(w.holders, nil)
				}
			}
		}
		n := w.seen[slices.Index(w.servers, s)]
		n.Senders, n.Clock = w.senders(s), int64(w.now)
		w.sight.Sync = w.sight.Sync.After(&n, w.leaderSeenAt, w.seen)
		w.leaderSeenAt, w.uncertain = w.now, false
	}
}

// hasDuplicateIdentitySlot reports whether another server has the same marker slot as s.
func (w *world) sharesMarker(s *server) bool {
	return slices.ContainsFunc(w.servers, func(o *server) bool { return o != s && o.mark == s.mark })
}

// senders returns the leader's simulated pg_stat_replication.
func (w *world) senders(leader *server) (all []Sender) {
	r, _ := parseSyncStandbyNames(leader.names)
	synchronous := w.standbys(leader, r)
	if !r.any {
		synchronous = synchronous[:min(len(synchronous), r.count)]
	}
	for _, s := range w.standbys(leader, syncStandbyConfig{names: []string{"*"}}) {
		all = append(all, Sender{
			PID: int32(s.run), Name: s.name, Host: s.address, Flushed: s.received, Replayed: s.replayed, Sync: slices.Contains(synchronous, s),
		})
	}
	return all
}

// isStreaming reports whether a follower receives WAL from its upstream server.
func (w *world) isStreaming(s *server) bool {
	up := w.serverAt(s.upstream)
	return s.isResponsive() && !s.leader && !s.detached && up != nil && up != s && up.isResponsive() && !up.cutFromFollowers && s.canFollow(up)
}

// canFollow reports whether the WAL of s is a prefix of the WAL of up.
func (s *server) canFollow(up *server) bool {
	if s.timeline > up.timeline || s.received > up.received {
		return false
	}
	i := len(s.commits)
	return i == 0 || i <= len(up.commits) && up.commits[i-1] == s.commits[i-1]
}

// standbys returns the leader's connected standbys that r lists, in FIRST priority order.
// PostgreSQL counts connections, so two servers with one name count twice (syncrep.c). A frozen
// standby stays connected.
func (w *world) standbys(leader *server, r syncStandbyConfig) []*server {
	var all []*server
	for _, name := range r.names {
		for _, s := range w.servers {
			connected := w.isStreaming(s) || s.up && s.frozen && s.upstreamRun == leader.run && !s.starting && !s.leader && !s.detached && s.upstream == leader.address
			if connected && w.serverAt(s.upstream) == leader && (name == "*" || strings.EqualFold(name, s.name)) && !slices.Contains(all, s) {
				all = append(all, s)
			}
		}
	}
	return all
}

// receive makes a follower flush its upstream's WAL up to end, and acknowledges the commits that
// enough standbys then have.
func (w *world) receive(s *server, end lsn.LSN) {
	up := w.serverAt(s.upstream)
	s.received = end
	n := len(up.commits)
	for n > 0 && up.commits[n-1].end > end {
		n--
	}
	s.commits = up.commits[:n:n]
	w.acknowledge()
}

// acknowledge releases the commits that enough standbys have confirmed, like SyncRepReleaseWaiters
// in PostgreSQL.
func (w *world) acknowledge() {
	leader := w.serverAt(w.decree.Leader)
	if leader == nil || !leader.isResponsive() || !leader.leader {
		return
	}
	flushed := leader.received
	if r, ok := parseSyncStandbyNames(leader.names); ok {
		var all []lsn.LSN
		for _, s := range w.standbys(leader, r) {
			all = append(all, s.received)
		}
		if len(all) < r.count {
			return
		}
		if r.any {
			slices.Sort(all)
			slices.Reverse(all)
		}
		flushed = slices.Min(all[:r.count])
	}
	for _, c := range leader.commits {
		if c.end <= flushed && c.number > w.lastAcked.number {
			w.lastAcked = c
		}
	}
}

// rebuild replaces s with a base backup of from, including its settings and name. A rewind has the
// same effect.
func (w *world) rebuild(s, from *server) {
	w.uncertain = w.uncertain || max(s.started, w.began) >= w.leaderSeenAt && !slices.Contains(w.holders, s.disk)
	s.disk = &disk{commits: slices.Clip(from.commits)}
	s.up, s.running, s.frozen, s.starting, s.leader = true, false, false, true, false
	s.timeline, s.ancestors, s.received, s.replayed = from.timeline, from.ancestors, from.received, from.received
	s.upstream, s.detached, s.detachedIn, s.fenced, s.slow = from.address, false, 0, false, false
	s.name, s.names, s.catchingUp = from.name, from.names, false
}

// advance moves virtual time forward by d, replicates and checks the servers.
func (w *world) advance(d time.Duration) {
	w.now += topology.Instant(d)
	if s := w.serverAt(w.sight.Leader); s == nil || !s.isResponsive() || !s.leader {
		w.sight.Silent += d
	}
	w.replicate()
	w.checkServers()
}

// replicate makes the followers receive and replay all available WAL.
func (w *world) replicate() {
	for _, s := range w.servers {
		if !s.isResponsive() || s.leader {
			continue
		}
		if w.isStreaming(s) {
			w.receive(s, w.serverAt(s.upstream).received)
		}
		if !s.slow {
			s.replayed = s.received
		}
	}
}

// write commits a transaction of the given WAL size, if the leader is up and some proxy may write.
func (w *world) write(bytes lsn.LSN) {
	if s := w.serverAt(w.decree.Leader); s != nil && s.isResponsive() && s.leader && slices.Contains(w.mayWrite, true) {
		s.received += bytes
		s.replayed = s.received
		w.commits++
		s.commits = append(s.commits, commit{w.commits, s.received})
		w.acknowledge()
	}
}

// isFenced reports whether no proxy holds a write lease.
func (w *world) isFenced() bool { return !slices.Contains(w.mayWrite, true) }

func (w *world) buildInput() Input {
	in := Input{
		Settings: w.settings, Now: w.now, Wall: int64(w.now) / int64(time.Millisecond), Decree: w.decree, Voters: w.voters, Nodes: slices.Clone(w.seen),
		Mark: w.mark, Acked: w.acked, Recorded: w.recorded, Wish: w.wish, Fenced: w.decree.Leader != "" || w.isFenced(),
	}
	if in.Fenced && w.since == 0 {
		w.since = w.now
	}
	in.Since = w.since
	if c := w.decree.Change; c == nil || c.Phase != Promotion {
		w.requests, w.hook.state = PromotionRequests{Known: true}, FenceHook{}
	}
	in.History, in.Requests, in.FenceHook = w.history, w.requests, w.pollFenceHook()
	for i := range in.Nodes {
		in.Nodes[i].Priority, in.Nodes[i].Agent = w.servers[i].priority, w.servers[i].agent
	}
	in.Stored, in.Dead = w.stored, w.dead
	in.markDeadNodes()
	for range w.voters {
		in.Sights = append(in.Sights, w.sight)
	}
	if w.injectBug != nil {
		w.injectBug(&in)
	}
	w.atLoss = in.trackLoss(w.atLoss)
	in.atLoss = w.atLoss
	return in
}

// step calls Next and applies the resulting step.
func (w *world) step() Step {
	in := w.buildInput()
	w.storeSync(&in)
	s := Next(in)
	w.log = append(w.log, fmt.Sprintf("%v %v %s: %s", s.Phase, s.Do, s.Node, s.Why))
	if w.before == nil || w.before(s) {
		w.apply(s)
	}
	w.checkServers()
	return s
}

// apply simulates the effect of a step and checks that it was safe.
func (w *world) apply(s Step) {
	n := w.serverAt(s.Node)
	refuse := func() bool {
		if n == nil || !n.isResponsive() {
			return true
		}
		if why := n.refuses[s.Do]; why != "" {
			w.seen[slices.Index(w.servers, n)].Refused[s.Do] = why
			return true
		}
		return false
	}
	if s.Do != Wait && s.Do != Decide && s.Do != Refuse && s.Do != RunFenceHook && refuse() {
		return
	}
	switch s.Do {
	case Wait:
	case Decide:
		w.applyDecree(s.Decree)
	case StopReceiver:
		n.detached, n.detachedIn = true, w.decree.Epoch
	case ReadOnly:
		n.fenced = true
	case FlushWAL:
		w.mark = n.received
	case ResumeReplay:
		n.slow = false
	case CreateMarkerSlot:
		w.runs++
		n.mark = fmt.Sprint(markerSlotPrefix, w.runs)
	case PromoteNode:
		w.requests.Run = n.run
		w.promote(n)
	case RunFenceHook:
		w.startFenceHook(n)
	case PrepareLeader:
		n.fenced, n.names = false, s.To
	case RepointNode, CatchUp:
		n.upstream, n.detached, n.detachedIn, n.catchingUp = s.To, false, 0, s.Do == CatchUp
	case RecordChange:
		w.recorded = true
		w.records = append(w.records, *w.decree.Change)
		w.history = append(w.history, election.Failover{Trigger: string(w.decree.Change.Trigger), PromotedAt: time.UnixMilli(w.decree.Change.Promoted)})
	case Refuse:
		w.refused = append(w.refused, s.Why)
		w.wish = nil
	}
}

func (w *world) applyDecree(d Decree) {
	if d.Epoch != w.decree.Epoch {
		w.since, w.mark = 0, 0
	}
	if d.Leader != "" {
		s := w.serverAt(d.Leader)
		if w.isDead(d.Leader) {
			w.fail("%s was published and is declared dead", d.Leader)
		}
		if !s.leader && s.up && w.decree.Epoch > 0 { // a single proxy first records the leader that it had stored
			w.fail("%s was published and is a follower", d.Leader)
		}
		if w.settings.Sync && w.lastAcked.number > 0 && !slices.Contains(s.commits, w.lastAcked) {
			w.fail("%s was published and lacks commit %d at %v, which was acknowledged", d.Leader, w.lastAcked.number, w.lastAcked.end)
		}
		if d.Leader != w.decree.Leader && !w.isFenced() {
			w.fail("%s was published while a proxy may write elsewhere", d.Leader)
		}
		w.mayWrite = slices.Repeat([]bool{true}, w.voters)
	}
	if w.decree.Leader != "" && d.Leader == "" {
		w.wish = nil
	}
	if d.Change != nil && d.Change.Phase == Promotion {
		w.measured = make(map[string]bool)
		for _, s := range w.servers {
			w.measured[s.address] = s.isResponsive() && !w.isDead(s.address) && !s.unconfigured && s.refuses[StopReceiver] == ""
		}
	}
	w.decree = d
}

// promote simulates pg_promote and fails the test if the promotion was unsafe.
func (w *world) promote(n *server) {
	if n.leader {
		return
	}
	if n.detachedIn != w.decree.Epoch && n.refuses[StopReceiver] == "" {
		return // like promoteNode, do nothing unless the node was detached in this epoch
	}
	c := w.decree.Change
	if c == nil || c.Target != n.address {
		w.fail("%s was promoted and is not decreed", n.address)
		return
	}
	if !w.isFenced() {
		w.fail("%s was promoted while a proxy may write", n.address)
	}
	if n.replayed < n.received && n.refuses[ResumeReplay] == "" {
		w.fail("%s was promoted at %v with %v received", n.address, n.replayed, n.received)
	}
	for _, o := range w.servers {
		if o != n && w.measured[o.address] && o.isResponsive() && !o.leader && o.timeline == n.timeline && o.received > n.received {
			w.fail("%s was promoted at %v, and %s is at %v", n.address, n.received, o.address, o.received)
		}
	}
	if other := w.promoted[c.Timeline+1]; other != "" && other != n.address && !w.isDead(other) {
		w.fail("%s and %s were both promoted to timeline %d", other, n.address, c.Timeline+1)
	}
	if c.Trigger == Switchover && w.serverAt(c.Old).up && n.received < w.serverAt(c.Old).received {
		w.fail("switchover to %s at %v, the leader was at %v", n.address, n.received, w.serverAt(c.Old).received)
	}
	if w.hook.configured && c.Trigger == Failover && n.address != c.Old && w.hook.endedIn != w.decree.Epoch {
		w.fail("%s was promoted before the fence hook had ended", n.address)
	}
	if n.crashesOnPromotion {
		n.running = false // it is started again at once, as a follower
		return
	}
	w.promoted[c.Timeline+1] = n.address
	n.beginTimeline()
}

func (s *server) beginTimeline() {
	s.ancestors = append(slices.Clip(s.ancestors), lsn.Switch{Timeline: s.timeline, End: s.received})
	s.leader, s.timeline, s.upstream = true, s.timeline+1, ""
	s.received += 100
	s.replayed = s.received
}

// agentRequestOf returns what the server's agent would report.
func agentRequestOf(s *server) (r agentproto.Request) {
	if s.leader {
		r.Timeline = s.timeline
	}
	return r
}

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	w.t.Errorf(format+"\n%s", append(args, strings.Join(w.log, "\n"))...)
}

// runUntilStable runs steps until the cluster is steady with a leader or the plan stays blocked. It
// returns the last step.
func (w *world) runUntilStable() Step {
	var s Step
	for range 400 {
		s = w.step()
		if s.Do != Wait {
			continue
		}
		if leads := w.serverAt(w.decree.Leader); s.Phase == Steady && !s.Blocked && leads != nil && leads.isResponsive() && w.sight.Silent == 0 {
			return s
		}
		if s.Blocked && w.now.Since(w.since) > 2*w.settings.Timeout {
			return s
		}
		w.mayWrite = slices.Repeat([]bool{w.decree.Leader != ""}, w.voters)
		w.advance(200 * time.Millisecond)
	}
	return s
}
