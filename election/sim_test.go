package election

import (
	"container/heap"
	crand "crypto/rand"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The simulation runs several cores in virtual time, with a faulty network, failing disks and
// drifting clocks. The same seed gives the same run. The safety properties are checked after every
// step.

// world is the state of one simulation run.
type world struct {
	*rand.Rand
	seed           uint64
	now            time.Duration // true time, which no proxy can read
	events         queue
	serial         int
	steps          int
	proxies        []*proxy
	disks          map[uint64]*storedState // by storage number, including lost disks
	cut            map[[2]int]bool
	healed         bool // no more faults are injected
	crashAfterVote bool // proxies often crash right after persisting a vote
	failoverPeriod int  // on average, one in this many heartbeats starts a failover
	bugs           injectedBugs

	// plan stands in for the failover logic. It is called inside the step of each heartbeat of a
	// proxy that believes it is the coordinator.
	plan     func(*world, *proxy)
	onTick   func(*world, *proxy) // called inside the step of every proxy's heartbeat
	writable map[string]uint32    // the promoted database servers, each with its highest timeline

	decrees    map[uint64]Decree // the first decree applied in each epoch
	applied    map[uint64]string // the first stateSummary seen at each log index
	violations []string
	stat       struct{ coordinators, promotions, publications, crashes, wipes, replaced, returned, failedWrites int }
}

// proxy is one simulated host, on which processes run one after another.
type proxy struct {
	index      int
	id         string
	core       *stateMachine // nil while the process is down
	disk       *storedState
	frozen     bool
	diskFull   bool
	rate       float64 // clock speed relative to true time; at least 1
	offset     time.Duration
	since      time.Duration // true time at which rate was set
	epoch      uint64        // highest epoch that this process has seen
	term       uint64        // last term in which this process became the coordinator
	generation int           // counts process starts, so that stale events can be ignored
	spy        func(outgoingMessage)

	guest          *proxy // the old process of a take-over, while it runs
	host           *proxy // set if this process is a guest
	hostGeneration int    // generation of the host process that this guest talks to
}

const (
	simHeartbeat = 100 * time.Millisecond
	simElection  = 500 * time.Millisecond
	simLease     = 2 * time.Second
	simDrift     = 0.05
)

type event struct {
	at     time.Duration
	serial int
	do     func()
}

type queue []event

func (q queue) Len() int { return len(q) }
func (q queue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].serial < q[j].serial
}
func (q queue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *queue) Push(x any)   { *q = append(*q, x.(event)) }
func (q *queue) Pop() any {
	old := *q
	last := old[len(old)-1]
	*q = old[:len(old)-1]
	return last
}

func (w *world) after(d time.Duration, do func()) {
	w.serial++
	heap.Push(&w.events, event{w.now + d, w.serial, do})
}

// seededReader replaces crypto/rand.Reader, so that raft's random timeouts are reproducible.
type seededReader struct{ *rand.Rand }

func (s seededReader) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = byte(s.Uint32())
	}
	return len(b), nil
}

func newWorld(t testing.TB, seed uint64) *world {
	w := &world{
		Rand: rand.New(rand.NewPCG(seed, 1)), seed: seed, disks: map[uint64]*storedState{}, cut: map[[2]int]bool{},
		decrees: map[uint64]Decree{}, applied: map[uint64]string{}, writable: map[string]uint32{},
	}
	old := crand.Reader
	crand.Reader = seededReader{rand.New(rand.NewPCG(seed, 2))}
	t.Cleanup(func() { crand.Reader = old })
	w.plan, w.failoverPeriod, w.crashAfterVote = simplePlan, 1+w.IntN(20), w.IntN(2) == 0
	for i := range 3 + w.IntN(3) {
		p := &proxy{index: i, id: fmt.Sprintf("p%d", i), offset: time.Duration(w.Int64N(int64(time.Hour)))}
		p.rate = 1 + simDrift*w.Float64()
		w.proxies = append(w.proxies, p)
		w.wipeDisk(p)
		w.after(time.Duration(w.Int64N(int64(time.Second))), func() { w.start(p) })
	}
	w.after(0, w.injectFault)
	return w
}

// clock returns the time on p's own clock.
func (w *world) clock(p *proxy) time.Duration {
	if p.host != nil { // a guest shares its host's clock
		p = p.host
	}
	return p.offset + time.Duration(float64(w.now-p.since)*p.rate)
}

// changeClockRate gives p's clock a new random speed.
func (w *world) changeClockRate(p *proxy) {
	p.offset, p.since = w.clock(p), w.now
	p.rate = 1 + simDrift*w.Float64()
}

// settings returns the settings of every simulated proxy. The first three proxies are the voters.
func (w *world) settings() settings {
	return settings{
		heartbeat: simHeartbeat, election: simElection, lease: simLease,
		hold:   simLease + time.Duration(float64(simLease)*simDrift),
		voters: []string{"p0", "p1", "p2"},
	}
}

// start starts a new process from p's disk, unless one is running.
func (w *world) start(p *proxy) {
	if p.core != nil {
		return
	}
	p.generation++
	p.frozen, p.epoch, p.term = false, 0, 0
	k := cloneStored(p.disk)
	p.core = newStateMachine(w.settings(), peer{id: p.id, number: k.bootstrap.Number, incarnation: w.Uint64()}, k)
	p.core.bugs = w.bugs
	w.startTimers(p)
}

// startTimers runs a process's first step and starts its heartbeat and gossip timers.
func (w *world) startTimers(p *proxy) {
	w.step(p, func() {})
	w.tick(p, p.generation)
	w.gossipMembers(p, p.generation)
}

// cloneStored returns a deep copy of k, as if it were read from disk.
func cloneStored(k *storedState) storedState {
	c := storedState{bootstrap: k.bootstrap}
	if k.hardState != nil {
		c.hardState = proto.Clone(k.hardState).(*pb.HardState)
	}
	if k.snapshot != nil {
		c.snapshot = proto.Clone(k.snapshot).(*pb.Snapshot)
	}
	for _, e := range k.entries {
		c.entries = append(c.entries, proto.Clone(e).(*pb.Entry))
	}
	return c
}

// applyWrites is the in-memory equivalent of disk.write.
func (k *storedState) applyWrites(all []diskWrite) {
	for _, w := range all {
		if w.bootstrap != nil {
			k.bootstrap = *w.bootstrap
		}
		if w.snapshot != nil {
			k.snapshot = w.snapshot
			k.entries = slices.DeleteFunc(slices.Clone(k.entries), func(e *pb.Entry) bool {
				return w.clearEntries || e.GetIndex() <= w.snapshot.GetMetadata().GetIndex()
			})
		}
		if len(w.entries) > 0 {
			k.entries = slices.DeleteFunc(slices.Clone(k.entries), func(e *pb.Entry) bool {
				return e.GetIndex() >= w.entries[0].GetIndex()
			})
			k.entries = append(k.entries, w.entries...)
		}
		if w.hardState != nil {
			k.hardState = w.hardState
		}
	}
}

// hasEntry reports whether the disk holds the given entry or a snapshot that covers it.
func (k *storedState) hasEntry(index, term uint64) bool {
	if k.snapshot.GetMetadata().GetIndex() >= index {
		return true
	}
	return slices.ContainsFunc(k.entries, func(e *pb.Entry) bool { return e.GetIndex() == index && e.GetTerm() == term })
}

// step runs one step of a proxy and applies its effects. The proxy may crash before the disk write,
// or between the write and the sends.
func (w *world) step(p *proxy, happened func()) {
	if p.core == nil || p.frozen {
		return
	}
	w.steps++
	p.core.retryDiskWrites(w.clock(p), func(all []diskWrite) error { return w.writeDisk(p, all) })
	e := p.core.processEvent(w.clock(p), happened)
	if !w.healed && w.IntN(20_000) == 0 {
		w.crash(p)
		return
	}
	if p.host == nil && len(e.persist) > 0 {
		if p.core.diskFailure != nil {
			w.fail("%s writes before its failed writes have succeeded", p.id)
		}
		if err := w.writeDisk(p, e.persist); err != nil {
			e = p.core.suspendRaft(e, err)
		}
	}
	w.checkMessagesAreStored(p, e.send)
	w.checkInvariants(p)
	if !w.healed && w.IntN(20_000) == 0 || w.crashAfterVote && persistsVote(e) && w.IntN(8) == 0 {
		w.crash(p)
		return
	}
	// Crash the voter right after it has sent its vote.
	if w.crashAfterVote && persistsVote(e) && w.IntN(8) == 0 {
		defer w.crash(p)
	}
	for _, m := range e.send {
		if p.spy != nil {
			p.spy(m)
		}
		if m.toGuest || p.host != nil {
			w.sendLocal(p, m)
		} else {
			w.send(p, m)
		}
	}
}

// writeDisk writes to p's disk. A write that fails sometimes reaches the disk all the same, as when
// only the final fsync fails.
func (w *world) writeDisk(p *proxy, all []diskWrite) error {
	fails := p.diskFull && !w.healed
	if !fails || w.IntN(10) == 0 {
		p.disk.applyWrites(all)
	}
	if fails {
		w.stat.failedWrites++
		return syscall.ENOSPC
	}
	return nil
}

// persistsVote reports whether the effects write Raft's hard state, which holds the vote.
func persistsVote(e stateMachineOutput) bool {
	return slices.ContainsFunc(e.persist, func(k diskWrite) bool { return k.hardState != nil })
}

func (w *world) crash(p *proxy) {
	w.stat.crashes++
	p.core = nil
	if p.host != nil {
		p.host.endGuest(p)
		return
	}
	fresh := p.index < 3 && w.IntN(4) == 0 && w.allVotersHaveDisks()
	if fresh {
		w.stat.wipes++
		w.wipeDisk(p)
	}
	down := 2 * simElection
	if w.IntN(2) == 0 {
		down = 10 * time.Millisecond
	}
	home := w.IntN(2) == 0
	w.after(time.Duration(w.ExpFloat64()*float64(down)), func() {
		if !home || !w.abortTakeOver(p) {
			w.start(p)
		}
	})
}

// wipeDisk gives a proxy an empty disk. The old disk stays in w.disks for the majority check.
func (w *world) wipeDisk(p *proxy) {
	p.disk = &storedState{bootstrap: bootstrapState{Number: w.Uint64()>>1 | 1}}
	w.disks[p.disk.bootstrap.Number] = p.disk
}

// allVotersHaveDisks reports whether there is a coordinator with three voters that all have their
// disks. Only then may a disk be wiped, because no cluster survives the loss of a majority.
func (w *world) allVotersHaveDisks() bool {
	for _, p := range w.proxies {
		c := p.core
		if c == nil {
			continue
		}
		for number := range c.state.Voters {
			if !slices.ContainsFunc(w.proxies, func(o *proxy) bool { return o.disk.bootstrap.Number == number }) {
				return false
			}
		}
	}
	return slices.ContainsFunc(w.proxies, func(p *proxy) bool { return p.core != nil && p.core.isCoordinator() && len(p.core.state.Voters) == 3 })
}

// send sends a message, which may be lost, duplicated, delayed or reordered.
func (w *world) send(from *proxy, m outgoingMessage) {
	to := w.proxies[m.to[1]-'0']
	lost, late := 0.05, 5*time.Millisecond
	if w.healed {
		lost = 0
	} else if w.IntN(50) == 0 {
		late = simLease
	}
	for range 1 + w.IntN(40)/39 {
		if w.Float64() < lost {
			continue
		}
		w.after(time.Duration(w.ExpFloat64()*float64(late)), func() {
			if !w.cut[[2]int{from.index, to.index}] {
				w.step(to, func() { to.core.handleMessage(m.body) })
			}
		})
	}
}

// tick runs one heartbeat of a process, with its periodic work, and schedules the next one.
func (w *world) tick(p *proxy, generation int) {
	if p.core == nil || p.generation != generation {
		return
	}
	w.step(p, func() {
		if wr := &p.core.client; wr.decree.Epoch > wr.acknowledged && w.IntN(4) == 0 {
			p.core.acknowledgeEpoch(wr.decree.Epoch)
		}
		if p.core.isCoordinator() {
			w.plan(w, p)
			w.repairVoters(p)
		}
		if w.onTick != nil && p.host == nil {
			w.onTick(w, p)
		}
	})
	w.after(time.Duration(float64(simHeartbeat)*(0.8+0.4*w.Float64())), func() { w.tick(p, generation) })
}

// gossipMembers gives a process the list of reachable members, and schedules itself again.
func (w *world) gossipMembers(p *proxy, generation int) {
	if p.core == nil || p.generation != generation {
		return
	}
	members := map[string]peer{}
	for _, o := range w.proxies {
		c := o.core
		switch {
		case o == p:
		case c != nil && !o.frozen && !w.cut[[2]int{p.index, o.index}] && !w.cut[[2]int{o.index, p.index}]:
			members[o.id] = peer{id: o.id, number: c.self.number, cluster: c.self.cluster, incarnation: c.self.incarnation}
		default:
			if old, ok := p.core.members[o.id]; ok {
				old.gone = true
				members[o.id] = old
			}
		}
	}
	w.step(p, func() { p.core.setMembers(members) })
	w.after(time.Duration(float64(simElection)*(0.5+w.Float64())), func() { w.gossipMembers(p, generation) })
}

// repairVoters acts as the operator, who removes and re-adds voters that have lost their disks.
func (w *world) repairVoters(p *proxy) {
	c := p.core
	if len(c.waiting) > 0 || w.IntN(5) > 0 {
		return
	}
	for _, id := range []string{"p0", "p1", "p2"} {
		m, known := c.members[id]
		number, votes := c.state.voterRaftID(id)
		switch {
		case id == p.id || !known || m.gone:
		case votes && number != m.number:
			c.proposeVoterChange(pb.ConfChangeRemoveNode, number, id)
			return
		case !votes:
			c.proposeVoterChange(pb.ConfChangeAddNode, m.number, id)
			return
		}
	}
}

// simplePlan occasionally changes the database leader in the order of a failover: fence, promote,
// publish. It stores the target in the decree's plan, so that the next coordinator can continue.
func simplePlan(w *world, p *proxy) {
	c := p.core
	if len(c.waiting) > 0 {
		return
	}
	d := c.state.Decree
	var to string
	_ = json.Unmarshal(d.Plan, &to)
	decide := func(next Decree) { c.submitCommand(command{Decide: &decision{d, next}}) }
	switch {
	case d.Epoch == 0:
		w.promote("x", 1)
		decide(Decree{Epoch: 1, Leader: "x", Timeline: 1})
	case d.Leader == "" && !c.haveWritesStoppedBefore(d.Epoch):
	case d.Leader == "":
		w.promote(to, d.Timeline+1)
		decide(Decree{Epoch: d.Epoch + 1, Leader: to, Timeline: d.Timeline + 1})
		w.stat.publications++
	case !w.healed && w.IntN(w.failoverPeriod) == 0:
		next := string('x' + (d.Leader[0]-'x'+1+byte(w.IntN(2)))%3)
		decide(Decree{Epoch: d.Epoch + 1, Timeline: d.Timeline, Plan: mustMarshalJSON(next)})
	}
}

// promote makes a database server writable, and fails the run if any process holds a write lease
// for another server.
func (w *world) promote(server string, timeline uint32) {
	if w.writable[server] < timeline {
		w.writable[server] = timeline
		w.stat.promotions++
	}
	for _, p := range w.writers() {
		if epoch, leader := w.validLease(p); leader != "" && leader != server {
			w.fail("%s is promoted while %s may write to %s under epoch %d", server, p.id, leader, epoch)
		}
	}
}
