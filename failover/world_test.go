package failover

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// world is a model of a database and of the coordinator that looks after it: what
// Next is judged by. Time is a number, and nothing in it waits.
type world struct {
	t        failureReporter
	now      topology.Instant
	settings Settings
	decree   Decree
	servers  []*server
	voters   int
	mayWrite []bool // by proxy: it has a lease of an epoch with a leader

	// What the coordinator remembers only for itself.
	since               topology.Instant
	mark                lsn.LSN
	seen                []Node
	wish                *Wish
	leaderSeenAt, began topology.Instant // when the leader was seen last, and when this coordinator began
	uncertain           bool             // somebody started when the leader was about to be lost, and is another server by now
	recorded            bool
	sight               Sight
	acked               []lsn.Position

	commits   int               // how many there were
	runs      int64             // of servers
	lastAcked commit            // the last one that a client was told of
	holders   []*disk           // what the leader's log was streamed to, under listed names, when it was seen last
	needed    int               // so many of them have each commit
	promoted  map[uint32]string // who was promoted to a timeline
	measured  map[string]bool   // who answered when the target was chosen
	records   []Change
	refused   []string
	log       []string
	before    func(Step) bool // called before a step is done; false: it is not
	injectBug func(*Input)    // a bug that was put in on purpose
}

// failureReporter is a test, of package testing or of rapid.
type failureReporter interface {
	Errorf(format string, args ...any)
	Helper()
}

// commit is a transaction's, and where its record ends.
type commit struct {
	number int
	end    lsn.LSN
}

// disk is what a server is, whatever it calls itself and wherever it answers: a base
// backup or a rewind makes another one of it.
type disk struct {
	commits []commit
	mark    string // a slot on it
}

// server is one of its servers. The last ones may be strangers: they stream, and are none
// of the nodes.
type server struct {
	*disk
	address                   string
	name                      string // as application_name and cluster_name say
	unconfigured              bool
	run                       int64 // which time it was started
	started                   topology.Instant
	streamingRun, upstreamRun int64 // which run of it was seen streaming, and from which of its leader
	running                   bool
	starting                  bool // it refuses everybody (57P03), and does not stream yet
	up, frozen, leader        bool
	timeline                  uint32
	received, replayed        lsn.LSN
	upstream                  string
	detached, fenced          bool
	detachedIn                uint64
	slow                      bool // replays nothing by itself
	names                     string
	refuses                   map[Do]string
	lastHeard                 topology.Instant // when it heard from its upstream last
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

// isResponsive reports whether a server is at work.
func (s *server) isResponsive() bool { return s.up && !s.frozen && !s.starting }

// replaceCoordinator makes another proxy the coordinator, which has seen nothing yet.
func (w *world) replaceCoordinator() {
	w.since, w.mark, w.recorded = 0, 0, false
	w.seen, w.began = nil, w.now
	for _, s := range w.servers {
		if !s.unconfigured {
			w.seen = append(w.seen, Node{Address: s.address, Refused: map[Do]string{}})
		}
	}
}

// checkServers is a look at every server.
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
			if w.serverAt(s.upstream).leader {
				s.lastHeard = w.now
			}
		}
		next := Node{
			Address: s.address, Host: s.address, Seen: w.now, Identity: Identity{s.mark, s.run}, System: 7, Follower: !s.leader, Timeline: s.timeline,
			Received: s.received, Replayed: s.replayed,
			Held: s.slow, Streaming: streams, Receiving: streams, Heard: w.now.Since(s.lastHeard),
			Sender: s.upstream, Upstream: s.upstream, Quieted: s.detached, QuietedIn: s.detachedIn, Fenced: s.fenced,
			Names: s.names, Name: s.name, Refused: n.Refused,
		}
		if s.detached {
			next.Upstream = ""
		}
		*n = next.After(n)
	}
	// Whoever starts refuses a look at least before it streams.
	defer func() {
		for _, s := range w.servers {
			s.starting = false
		}
	}()
	// The sight of the leader, which all proxies share here.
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
		if r, ok := parseSyncRule(s.names); ok {
			w.needed = r.count
			for _, f := range w.standbys(s, r) {
				if f.streamingRun == f.run && f.mark != "" && !w.sharesMarker(f) { // else it cannot be known again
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

// sharesMarker reports whether another server has the same slots.
func (w *world) sharesMarker(s *server) bool {
	return slices.ContainsFunc(w.servers, func(o *server) bool { return o != s && o.mark == s.mark })
}

// senders are what a leader says of its connections.
func (w *world) senders(leader *server) (all []Sender) {
	r, _ := parseSyncRule(leader.names)
	synchronous := w.standbys(leader, r)
	if !r.any {
		synchronous = synchronous[:min(len(synchronous), r.count)]
	}
	for _, s := range w.standbys(leader, syncRule{names: []string{"*"}}) {
		all = append(all, Sender{
			PID: int32(s.run), Name: s.name, Host: s.address, Flushed: s.received, Replayed: s.replayed, Sync: slices.Contains(synchronous, s),
		})
	}
	return all
}

// isStreaming reports whether a follower receives what its upstream writes.
func (w *world) isStreaming(s *server) bool {
	up := w.serverAt(s.upstream)
	return s.isResponsive() && !s.leader && !s.detached && up != nil && up != s && up.isResponsive() && s.canFollow(up)
}

// canFollow reports whether a server's log is the beginning of another's.
func (s *server) canFollow(up *server) bool {
	if s.timeline > up.timeline || s.received > up.received {
		return false
	}
	i := len(s.commits)
	return i == 0 || i <= len(up.commits) && up.commits[i-1] == s.commits[i-1]
}

// standbys are the servers that a leader's synchronous_standby_names lists and that it
// streams to, in the order in which FIRST takes them. PostgreSQL counts connections, not
// names: two servers of one name are two (syncrep.c). One that is frozen still has its
// connection.
func (w *world) standbys(leader *server, r syncRule) []*server {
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

// receive has a follower flush its upstream's log up to a position, and the leader's
// clients hear of the commits that enough standbys have by then.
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

// acknowledge tells clients of commits, as SyncRepReleaseWaiters does.
func (w *world) acknowledge() {
	leader := w.serverAt(w.decree.Leader)
	if leader == nil || !leader.isResponsive() || !leader.leader {
		return
	}
	flushed := leader.received
	if r, ok := parseSyncRule(leader.names); ok {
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

// rebuild makes a server anew from another one's base backup, which brings all settings
// along, the name among them. What it was is gone. A rewind does the same.
func (w *world) rebuild(s, from *server) {
	w.uncertain = w.uncertain || max(s.started, w.began) >= w.leaderSeenAt && !slices.Contains(w.holders, s.disk)
	s.disk = &disk{commits: slices.Clip(from.commits)}
	s.up, s.running, s.frozen, s.starting, s.leader = true, false, false, true, false
	s.timeline, s.received, s.replayed = from.timeline, from.received, from.received
	s.upstream, s.detached, s.detachedIn, s.fenced, s.slow = from.address, false, 0, false, false
	s.name, s.names = from.name, from.names
}

// advance lets time go by.
func (w *world) advance(d time.Duration) {
	w.now += topology.Instant(d)
	if s := w.serverAt(w.sight.Leader); s == nil || !s.isResponsive() || !s.leader {
		w.sight.Silent += d
	}
	w.replicate()
	w.checkServers()
}

// replicate has the followers receive and replay what there is.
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

// write is a client's write, where it is allowed.
func (w *world) write(bytes lsn.LSN) {
	if s := w.serverAt(w.decree.Leader); s != nil && s.isResponsive() && s.leader && slices.Contains(w.mayWrite, true) {
		s.received += bytes
		s.replayed = s.received
		w.commits++
		s.commits = append(s.commits, commit{w.commits, s.received})
		w.acknowledge()
	}
}

// isFenced is the truth, and what the coordinator is told of it.
func (w *world) isFenced() bool { return !slices.Contains(w.mayWrite, true) }

func (w *world) input() Input {
	in := Input{
		Settings: w.settings, Now: w.now, Wall: 1, Decree: w.decree, Voters: w.voters, Nodes: slices.Clone(w.seen),
		Mark: w.mark, Acked: w.acked, Recorded: w.recorded, Wish: w.wish, Fenced: w.decree.Leader != "" || w.isFenced(),
	}
	if in.Fenced && w.since == 0 {
		w.since = w.now
	}
	in.Since = w.since
	for range w.voters {
		in.Sights = append(in.Sights, w.sight)
	}
	if w.injectBug != nil {
		w.injectBug(&in)
	}
	return in
}

// step asks for the next thing and does it.
func (w *world) step() Step {
	s := Next(w.input())
	w.log = append(w.log, fmt.Sprintf("%v %v %s: %s", s.Phase, s.Do, s.Node, s.Why))
	if w.before == nil || w.before(s) {
		w.apply(s)
	}
	w.checkServers()
	return s
}

// apply does what a step says, and judges it.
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
	if s.Do != Wait && s.Do != Decide && s.Do != Refuse && refuse() {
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
		w.promote(n)
	case PrepareLeader:
		n.fenced, n.names = false, s.To
	case RepointNode:
		n.upstream, n.detached, n.detachedIn = s.To, false, 0
	case RecordChange:
		w.recorded = true
		w.records = append(w.records, *w.decree.Change)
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
		if !s.leader && s.up {
			w.fail("%s was published and is a follower", d.Leader)
		}
		if w.settings.Sync && w.lastAcked.number > 0 && !slices.Contains(s.commits, w.lastAcked) {
			w.fail("%s was published and lacks commit %d at %v, which was acknowledged", d.Leader, w.lastAcked.number, w.lastAcked.end)
		}
		if d.Leader != w.decree.Leader && !w.isFenced() {
			w.fail("%s was published while somebody writes elsewhere", d.Leader)
		}
		w.mayWrite = slices.Repeat([]bool{true}, w.voters)
	}
	if w.decree.Leader != "" && d.Leader == "" {
		w.wish = nil
	}
	if d.Change != nil && d.Change.Phase == Promotion {
		w.measured = make(map[string]bool)
		for _, s := range w.servers {
			w.measured[s.address] = s.isResponsive() && !s.unconfigured && s.refuses[StopReceiver] == ""
		}
	}
	w.decree = d
}

// promote promotes a server, as PostgreSQL does, and judges whether it should have been.
func (w *world) promote(n *server) {
	if n.leader {
		return
	}
	if n.detachedIn != w.decree.Epoch && n.refuses[StopReceiver] == "" {
		return // as act.go's open does nothing then
	}
	c := w.decree.Change
	if c == nil || c.Target != n.address {
		w.fail("%s was promoted and is not decreed", n.address)
		return
	}
	if !w.isFenced() {
		w.fail("%s was promoted while somebody may write", n.address)
	}
	if n.replayed < n.received && n.refuses[ResumeReplay] == "" {
		w.fail("%s was promoted at %v with %v received", n.address, n.replayed, n.received)
	}
	for _, o := range w.servers {
		if o != n && w.measured[o.address] && o.isResponsive() && !o.leader && o.timeline == n.timeline && o.received > n.received {
			w.fail("%s was promoted at %v, and %s is at %v", n.address, n.received, o.address, o.received)
		}
	}
	if other := w.promoted[c.Timeline+1]; other != "" && other != n.address {
		w.fail("%s and %s were both promoted to timeline %d", other, n.address, c.Timeline+1)
	}
	if c.Trigger == Switchover && w.serverAt(c.Old).up && n.received < w.serverAt(c.Old).received {
		w.fail("switchover to %s at %v, the leader was at %v", n.address, n.received, w.serverAt(c.Old).received)
	}
	w.promoted[c.Timeline+1] = n.address
	n.leader, n.timeline, n.upstream = true, n.timeline+1, ""
	n.received += 100
	n.replayed = n.received
}

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	w.t.Errorf(format+"\n%s", append(args, strings.Join(w.log, "\n"))...)
}

// runUntilStable steps until nothing is to be done under a decree with a leader, or until the
// plan is blocked; it returns the last step.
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
