package election_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// This file runs the real failover plan on the election simulation of TestSimulation. It adds
// PostgreSQL servers that crash, freeze, restart and become partitioned. The proxies' statements
// may reach them late or never.

// database is a model of a cluster of three PostgreSQL servers.
type database struct {
	w                     *election.World
	servers               []*server
	runners               map[string]*runner
	cut                   map[[2]string]bool // blocked connections, from a proxy or server to a server
	promoted              map[uint32]string  // address of the server promoted to each timeline
	newestWrittenTimeline uint32             // the newest timeline that accepted a write
	measured              map[string]bool    // servers that were reachable when the target was chosen
	healed                bool
	cannotStopReceivers   bool // the role lacks the privilege to stop WAL receivers
	bug                   func(*failover.Input)
	stat                  struct{ writes, promotions int }
	last                  failover.Step
}

// String describes the last step and all servers, for failure messages.
func (db *database) String() string {
	text := fmt.Sprintf("%v %v %s: %s", db.last.Phase, db.last.Do, db.last.Node, db.last.Why)
	for _, s := range db.servers {
		text += fmt.Sprintf("\n%+v", *s)
	}
	return text
}

// server models the parts of a PostgreSQL server that matter in a leader change.
type server struct {
	address    string
	up, frozen bool
	leader     bool
	timeline   uint32
	received   lsn.LSN
	replayed   lsn.LSN
	history    map[uint32]lsn.LSN // end LSN of each earlier timeline
	upstream   string
	detached   bool
	detachedIn uint64
	fenced     bool
	slow       bool
	lastHeard  time.Duration // true time of the last message from its upstream
	streams    bool
}

func (s *server) isResponsive() bool { return s.up && !s.frozen }

// runner is the local failover state of one proxy process.
type runner struct {
	process  int
	nodes    []failover.Node
	answered time.Duration // the leader's last response, on the proxy's clock
	sight    failover.Sight
	epoch    uint64
	since    topology.Instant
	mark     lsn.LSN
	recorded bool
	busy     bool
	serial   int // number of the step being executed
}

const failoverTimeout = 1500 * time.Millisecond

func newDatabase(t testing.TB, seed uint64) *database {
	db := &database{runners: map[string]*runner{}, cut: map[[2]string]bool{}, promoted: map[uint32]string{}}
	db.w = election.NewWorld(t, seed, func(_ *election.World, p *election.Proxy) { db.tick(p) })
	for i := range 3 {
		db.servers = append(db.servers, &server{
			address: fmt.Sprintf("n%d:5432", i+1), up: true, timeline: 1, received: 1000, replayed: 1000,
			history: map[uint32]lsn.LSN{}, upstream: "n1:5432",
		})
	}
	db.servers[0].leader, db.servers[0].upstream = true, ""
	db.cannotStopReceivers = seed%4 == 0
	db.w.After(0, db.replicate)
	db.w.After(0, db.injectFault)
	return db
}

func (db *database) serverAt(address string) *server {
	for _, s := range db.servers {
		if s.address == address {
			return s
		}
	}
	return nil
}

// canReach reports whether the proxy or server named from gets a response from s.
func (db *database) canReach(from string, s *server) bool {
	return s.isResponsive() && !db.cut[[2]string{from, s.address}]
}

// replicate makes the followers receive and replay WAL, and schedules itself again.
func (db *database) replicate() {
	for _, s := range db.servers {
		s.streams = false
		if !s.isResponsive() || s.leader {
			continue
		}
		up := db.serverAt(s.upstream)
		if !s.detached && up != nil && up != s && db.canReach(s.address, up) && s.canFollow(up) {
			s.received, s.timeline = up.received, up.timeline
			s.history = up.history
			s.lastHeard, s.streams = db.w.Now(), true
		}
		if !s.slow {
			s.replayed = s.received
		}
	}
	db.w.After(40*time.Millisecond, db.replicate)
}

// canReplace reports whether the WAL of s is a prefix of the WAL of up.
func (s *server) canFollow(up *server) bool {
	if s.timeline == up.timeline {
		return s.received <= up.received
	}
	end, ok := up.history[s.timeline]
	return ok && s.received <= end
}

// injectFault injects a random server fault, schedules its repair, and schedules itself again.
func (db *database) injectFault() {
	r := db.w.Random()
	s := db.servers[r.IntN(len(db.servers))]
	for _, o := range db.servers {
		if o.leader && r.IntN(2) == 0 {
			s = o
		}
	}
	long := time.Duration(r.ExpFloat64() * float64(2*failoverTimeout))
	if !db.healed {
		switch r.IntN(8) {
		case 0, 1:
			s.up = false
			db.w.After(long, func() { s.up = true })
		case 2:
			s.frozen = true
			db.w.After(long, func() { s.frozen = false })
		case 3:
			s.slow = !s.slow
		case 4:
			for _, o := range db.servers {
				db.cut[[2]string{o.address, s.address}] = r.IntN(2) == 0
			}
			fallthrough
		case 5, 6:
			for _, p := range db.w.Proxies() {
				db.cut[[2]string{p.ID(), s.address}] = r.IntN(2) == 0
			}
			db.w.After(long, func() { clear(db.cut) })
		default:
			db.rejoin()
		}
	} else {
		db.rejoin()
	}
	db.w.After(time.Duration(r.ExpFloat64()*float64(failoverTimeout)), db.injectFault)
}

// rejoin rewinds the servers that have diverged from the decreed leader, as an operator or a hook
// would.
func (db *database) rejoin() {
	var newest *server
	for _, s := range db.servers {
		if s.leader && s.isResponsive() && (newest == nil || s.timeline > newest.timeline) && s.address == db.w.Latest().Leader && s.timeline == db.w.Latest().Timeline {
			newest = s
		}
	}
	if newest == nil {
		return
	}
	for _, s := range db.servers {
		if s != newest && s.isResponsive() && !s.canFollow(newest) || s.leader && s.timeline < newest.timeline {
			s.leader, s.fenced, s.detached, s.slow = false, false, false, false
			s.timeline, s.received, s.replayed, s.history = newest.timeline, newest.received, newest.received, newest.history
			s.upstream, s.detachedIn = newest.address, 0
		}
	}
}

// tick is one heartbeat of a proxy: it checks the servers, reports and writes. The coordinator also
// executes a step of the plan.
func (db *database) tick(p *election.Proxy) {
	if db.w.Calm() && !db.healed {
		db.heal()
	}
	r := db.runners[p.ID()]
	if r == nil || r.process != p.Process() {
		r = &runner{process: p.Process()}
		for _, s := range db.servers {
			n := failover.Node{Address: s.address, Refused: map[failover.Do]string{}}
			if db.cannotStopReceivers {
				n.Refused[failover.StopReceiver] = "denied"
			}
			r.nodes = append(r.nodes, n)
		}
		db.runners[p.ID()] = r
	}
	for i := range db.servers {
		db.checkServer(p, r, i)
	}
	body, err := json.Marshal(db.leaderSight(p, r))
	if err != nil {
		panic(err)
	}
	p.Report(body)
	db.write(p)
	if g := p.Guest(); g != nil {
		db.write(g)
	}
	if p.Coordinates() && !p.Busy() && !r.busy {
		db.planStep(p, r)
	}
}

// heal ends all server faults.
func (db *database) heal() {
	db.healed = true
	clear(db.cut)
	for _, s := range db.servers {
		s.up, s.frozen = true, false
	}
}

func (db *database) clock(p *election.Proxy) topology.Instant { return topology.Instant(db.w.Clock(p)) }

// checkServer simulates a proxy's health check of server i.
func (db *database) checkServer(p *election.Proxy, r *runner, i int) {
	s, n, now := db.servers[i], &r.nodes[i], db.clock(p)
	if !db.canReach(p.ID(), s) {
		n.Failed = "no answer"
		return
	}
	was := *n
	*n = failover.Node{
		Address: s.address, Seen: now, System: 7, Follower: !s.leader, Timeline: s.timeline,
		Received: s.received, Replayed: s.replayed, Still: was.Still, Calm: was.Calm, Alone: was.Alone, Quieted: s.detached, QuietedIn: s.detachedIn,
		Streaming: s.streams, Receiving: s.streams, Heard: db.w.Now() - s.lastHeard, Sender: s.upstream, Upstream: s.upstream,
		Held: s.slow, Name: s.address[:2], Fenced: s.fenced, Refused: was.Refused, Switched: s.history[s.timeline-1],
	}
	if s.leader {
		n.Streaming, n.Receiving, n.Sender, n.Upstream = false, false, "", ""
	}
	if was.Received != n.Received || was.Seen == 0 {
		n.Still = now
	}
	if was.Replayed != n.Replayed || was.Seen == 0 {
		n.Calm = now
	}
	switch {
	case n.Streaming:
		n.Alone = 0
	case was.Alone == 0:
		n.Alone = now
	}
}

// leaderSight returns a proxy's report on the decreed leader or, during a change, on the former
// leader.
func (db *database) leaderSight(p *election.Proxy, r *runner) failover.Sight {
	d, c := decodeDecree(p.Decree())
	about := d.Leader
	if about == "" && c != nil {
		about = c.Old
	}
	now := db.w.Clock(p)
	if r.sight.Leader != about {
		r.sight = failover.Sight{Leader: about, Timeline: d.Timeline}
		r.answered = now
	}
	if s := db.serverAt(about); s != nil && db.canReach(p.ID(), s) && s.leader && s.timeline >= d.Timeline {
		r.answered, r.sight.End, r.sight.Timeline = now, s.received, s.timeline
		r.sight.Sync = failover.Sync{Seen: true}
	}
	r.sight.Silent = now - r.answered
	return r.sight
}

func decodeDecree(d election.Decree) (failover.Decree, *failover.Change) {
	f := failover.Decree{Epoch: d.Epoch, System: d.SystemID, Leader: d.Leader, Timeline: d.Timeline}
	if len(d.Plan) > 0 {
		f.Change = new(failover.Change)
		if err := json.Unmarshal(d.Plan, f.Change); err != nil {
			panic(err)
		}
	}
	return f, f.Change
}

// write writes to the leader of the proxy's write lease. It fails the test if a newer timeline has
// already accepted a write, which is the split brain that fencing must prevent.
func (db *database) write(p *election.Proxy) {
	_, leader := db.w.Live(p)
	s := db.serverAt(leader)
	if s == nil || !s.leader || s.fenced || !db.canReach(p.ID(), s) {
		return
	}
	db.stat.writes++
	s.received += lsn.LSN(1 + db.w.Random().IntN(50))
	s.replayed = s.received
	if s.timeline < db.newestWrittenTimeline {
		db.w.Fail("%s writes to %s on timeline %d after a write on %d", p.ID(), leader, s.timeline, db.newestWrittenTimeline)
	}
	db.newestWrittenTimeline = max(db.newestWrittenTimeline, s.timeline)
}

// planStep calls failover.Next and executes the resulting step.
func (db *database) planStep(p *election.Proxy, r *runner) {
	d, _ := decodeDecree(p.Decree())
	if r.epoch != d.Epoch {
		r.epoch, r.since, r.mark, r.recorded = d.Epoch, 0, 0, false
	}
	now := db.clock(p)
	fenced := p.Fenced(d.Epoch)
	if fenced && r.since == 0 {
		r.since = now
	}
	in := failover.Input{
		Settings: failover.Settings{Mode: failover.Promote, Timeout: failoverTimeout, MaxLost: 1 << 30, Drain: 2 * failoverTimeout},
		Now:      now, Decree: d, Fenced: fenced, Since: r.since, Voters: p.Voters(), Nodes: slices.Clone(r.nodes),
		Mark: r.mark, Recorded: r.recorded, Sights: []failover.Sight{r.sight},
	}
	bodies, ages := p.Reports()
	for i, body := range bodies {
		var said failover.Sight
		if json.Unmarshal(body, &said) != nil || ages[i] > failoverTimeout {
			continue
		}
		if said.Silent > 0 {
			said.Silent += ages[i]
		}
		in.Sights = append(in.Sights, said)
	}
	if d.Leader != "" && db.w.Random().IntN(200) == 0 {
		in.Wish = &failover.Wish{}
	}
	if db.bug != nil {
		db.bug(&in)
	}
	db.last = failover.Next(in)
	db.executeStep(p, r, db.last, in)
}

func (db *database) executeStep(p *election.Proxy, r *runner, step failover.Step, in failover.Input) {
	switch step.Do {
	case failover.Wait, failover.Refuse:
		return
	case failover.RecordChange:
		r.recorded = true
		return
	case failover.Decide:
		to := election.Decree{Epoch: step.Decree.Epoch, SystemID: step.Decree.System, Leader: step.Decree.Leader, Timeline: step.Decree.Timeline}
		if c := step.Decree.Change; c != nil {
			to.Plan, _ = json.Marshal(c)
			if c.Phase == failover.Promotion {
				db.measured = map[string]bool{}
				for _, n := range in.Nodes {
					db.measured[n.Address] = n.Failed == "" && n.Seen >= in.Since
				}
			}
		}
		p.Decide(p.Decree(), to)
		return
	}
	// The statement arrives after a delay, when its proxy may be frozen, dead or no longer the
	// coordinator.
	r.busy = true
	serial := r.serial + 1
	r.serial = serial
	done := func() { r.busy = r.busy && r.serial != serial }
	db.w.After(failoverTimeout, done) // the runner times out, but the statement may still arrive
	delay := 5 * time.Millisecond
	if !db.healed && db.w.Random().IntN(8) == 0 {
		delay = failoverTimeout << (2 * db.w.Random().IntN(3))
	}
	db.w.After(time.Duration(db.w.Random().ExpFloat64()*float64(delay)), func() {
		done()
		if s := db.serverAt(step.Node); db.canReach(p.ID(), s) {
			db.applyStep(s, r, step, &in)
		}
	})
}

// applyStep simulates the effect of a step's statement on a server.
func (db *database) applyStep(s *server, r *runner, step failover.Step, in *failover.Input) {
	switch step.Do {
	case failover.StopReceiver:
		if !s.leader {
			s.detached, s.detachedIn, s.streams, s.upstream = true, in.Decree.Epoch, false, "nowhere:1"
		}
	case failover.ReadOnly:
		s.fenced = true
	case failover.FlushWAL:
		if s.leader {
			r.mark = s.received
		}
	case failover.ResumeReplay:
		s.slow = false
		s.replayed = s.received
	case failover.PromoteNode:
		db.promote(s, in)
	case failover.PrepareLeader:
		s.fenced = false
	case failover.RepointNode:
		if !s.leader {
			s.upstream, s.detached, s.detachedIn = step.To, false, 0
		}
	}
}

// promote promotes a follower and fails the test if that was unsafe. Like the real statement, it
// does nothing unless the server is still detached in the step's epoch or, if it cannot be
// detached, has an unchanged replay LSN.
func (db *database) promote(s *server, in *failover.Input) {
	i := slices.IndexFunc(in.Nodes, func(n failover.Node) bool { return n.Address == s.address })
	if s.leader || !db.cannotStopReceivers && s.detachedIn != in.Decree.Epoch || db.cannotStopReceivers && s.replayed != in.Nodes[i].Replayed {
		return
	}
	for _, p := range db.w.Writers() {
		if epoch, leader := db.w.Live(p); leader != "" && leader != s.address {
			db.w.Fail("%s is promoted while %s may write to %s under epoch %d", s.address, p.ID(), leader, epoch)
		}
	}
	for _, o := range db.servers {
		// A follower that cannot be detached may receive more WAL after it was measured.
		if !db.cannotStopReceivers && o != s && db.measured[o.address] && o.isResponsive() && !o.leader && o.timeline == s.timeline && o.received > s.received {
			db.w.Fail("%s is promoted at %v, and %s is at %v", s.address, s.received, o.address, o.received)
		}
	}
	s.history = map[uint32]lsn.LSN{s.timeline: s.received}
	s.leader, s.timeline = true, s.timeline+1
	s.received += 100
	s.replayed = s.received
	if other := db.promoted[s.timeline]; other != "" && other != s.address {
		db.w.Fail("%s and %s are both promoted to timeline %d", other, s.address, s.timeline)
	}
	db.promoted[s.timeline] = s.address
	db.stat.promotions++
}

func runFailovers(t testing.TB, first uint64, worlds, steps int, bug func(*failover.Input)) (broken []string, promotions int) {
	for seed := first; seed < first+uint64(worlds); seed++ {
		db := newDatabase(t, seed)
		db.bug = bug
		db.w.Run(steps)
		db.w.Heal()
		promotions += db.stat.promotions
		if b := db.w.Broken(); len(b) > 0 {
			return append(b, db.String()), promotions
		}
	}
	return nil, promotions
}

func TestSimulationOfFailovers(t *testing.T) {
	worlds := pgtest.Size(12, 60)
	if election.RaceEnabled {
		worlds = 3
	}
	broken, promotions := runFailovers(t, 1, worlds, 20_000, nil)
	for _, b := range broken {
		t.Error(b)
	}
	t.Logf("%d promotions", promotions)
	if promotions < 2*worlds {
		t.Error("too few promotions for the simulation to be meaningful")
	}
}

// The simulation detects a plan that skips the fence or picks the follower with the least WAL.
func TestSimulationFindsBugs(t *testing.T) {
	if election.RaceEnabled {
		t.Skip("takes many steps; runs without the race detector")
	}
	for name, bug := range map[string]func(*failover.Input){
		"unfenced": func(in *failover.Input) { in.Fenced = in.Decree.Leader == "" },
		"inverted": func(in *failover.Input) {
			for i := range in.Nodes {
				if n := &in.Nodes[i]; n.Follower {
					n.Received = 1<<40 - n.Received
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			broken, promotions := runFailovers(t, 1, 300, 10_000, bug)
			if broken == nil {
				t.Errorf("not found in %d promotions", promotions)
			} else {
				t.Logf("found: %s", broken[0])
			}
		})
	}
}
