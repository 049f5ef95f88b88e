package election

import (
	"maps"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// Messages come from anybody: they are decoded with bounds, and what raft would panic at is
// refused. The effects of a step say what to keep on disk, then to send, then to answer, in that
// order. A snapshot is made at each change of voters, because raft gives a new voter only one
// that it is in.

// core is all that decides: raft, the replicated record, and the rules of write
// leases. It knows no clock, starts nothing and touches nothing: step says what
// time it is and what has happened, and its effects say what is to be done. The
// same steps have the same effects.
//
// Times are durations since some beginning, on a clock that never goes back.
type core struct {
	settings
	self peer
	now  time.Duration

	bootstrap       bootstrapState
	pendingProposal pendingProposal
	storage         *raft.MemoryStorage
	snapshot        *pb.Snapshot // in storage
	raft            *raft.RawNode
	state           replicatedState
	applied         uint64        // index of the last entry in record
	appliedTerm     uint64        // its term
	confState       *pb.ConfState // as of applied
	nextTick        time.Duration

	members  map[string]peer   // what gossip says, by name; without this proxy
	names    map[uint64]string // of those who have sent raft's messages
	waiting  map[requestID]struct{}
	requests uint64 // made so far

	snapshotsSent []uint64 // to whom raft has sent one since the last heartbeat
	votersChanged bool     // the voters, since the last snapshot of our own

	client      leaseClient
	coordinator coordinator
	notice      receivedNotice
	sharing     identitySharing

	out  effects
	bugs injectedBugs
}

// settings are what core takes from Options.
type settings struct {
	heartbeat, election, lease time.Duration
	hold                       time.Duration // lease and drift
	voters                     []string
	expect                     int
	standalone                 bool
	warn                       func(text string, args ...any)
}

// peer is one process: its name, the number of its storage, by which it votes,
// and the cluster that this storage belongs to.
type peer struct {
	id          string
	number      uint64
	cluster     uint64
	incarnation uint64
	gone        bool // gossip says that it has failed or left
}

// injectedBugs are mistakes that the simulation must find. None is ever set outside tests.
type injectedBugs struct {
	skipReadIndex   bool // leases are granted without asking a majority who leads
	skipLeaseWait   bool // a new coordinator does not wait for leases of earlier ones
	dropVotes       bool // votes are not written down
	mergeGuestLease bool // a guest's leases are its host's, whose word is taken for both
}

// effects are what a step wants done, in this order: what is to be kept must be
// on disk before anything is sent, told or shown.
type effects struct {
	persist  []diskWrite
	send     []outgoing
	results  []requestResult
	received []delivery
	// stateChanged: State differs; renewed: only the lease has a new end.
	stateChanged, leaseRenewed bool
}

// diskWrite is what must be on disk. What is nil does not change.
type diskWrite struct {
	bootstrap    *bootstrapState
	snapshot     *pb.Snapshot // takes the place of all entries up to its index; cleared: of all
	clearEntries bool
	entries      []*pb.Entry // take the place of all from the first one's index on
	hardState    *pb.HardState
}

type outgoing struct {
	to      string
	body    []byte
	toGuest bool // to the guest of this process, and not to to
}

// requestResult ends a request that core was given.
type requestResult struct {
	to  requestID
	err error
}

// delivery is bytes for Options.Received.
type delivery struct {
	from string
	body []byte
}

// storedState is what was found on disk.
type storedState struct {
	bootstrap bootstrapState
	hardState *pb.HardState
	snapshot  *pb.Snapshot // nil: not founded, or not told yet
	entries   []*pb.Entry
	handover  *handoverState // of a proxy alone, left by the process before this one; nil: there was none
}

// newCore goes on from what is on disk.
func newCore(s settings, self peer, k storedState) *core {
	if s.warn == nil {
		s.warn = func(string, ...any) {}
	}
	c := &core{
		settings: s, self: self, bootstrap: k.bootstrap, storage: raft.NewMemoryStorage(),
		members: map[string]peer{}, names: map[uint64]string{}, waiting: map[requestID]struct{}{},
	}
	c.self.cluster = k.bootstrap.Cluster
	if k.snapshot != nil {
		must(c.storage.ApplySnapshot(k.snapshot))
	}
	must(c.storage.Append(k.entries))
	if k.hardState != nil {
		// The commit index alone is not always written down; what is in a snapshot was committed.
		k.hardState.Commit = new(max(k.hardState.GetCommit(), k.snapshot.GetMetadata().GetIndex()))
		must(c.storage.SetHardState(k.hardState))
	}
	c.startRaft()
	if s.standalone {
		c.initStandalone(k.handover)
	}
	return c
}

// must is for what cannot fail in memory.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// startRaft starts raft from what is in storage.
func (c *core) startRaft() {
	s, err := c.storage.Snapshot()
	must(err)
	c.snapshot, c.votersChanged, c.snapshotsSent = s, false, nil
	c.state = replicatedState{}
	if len(s.GetData()) > 0 {
		c.state, err = decodeState(s.GetData())
		must(err)
	}
	c.applied, c.appliedTerm = s.GetMetadata().GetIndex(), s.GetMetadata().GetTerm()
	c.confState = s.GetMetadata().GetConfState()
	c.coordinator = coordinator{}
	c.raft, err = raft.NewRawNode(&raft.Config{
		ID: c.self.number, Storage: c.storage, Applied: c.applied,
		ElectionTick: int(c.election / c.heartbeat), HeartbeatTick: 1,
		PreVote: true, CheckQuorum: true, StepDownOnRemoval: true,
		DisableProposalForwarding: true,
		MaxSizePerMsg:             maxMessage / 4, MaxInflightMsgs: 64, MaxUncommittedEntriesSize: maxMessage,
		Logger: raftLogger{},
	})
	must(err)
	c.client.learnDecree(c.state.Decree)
	c.out.stateChanged = true
}

// step lets time pass until now, does what has happened, and gives the effects.
func (c *core) step(now time.Duration, happened func()) effects {
	c.now = max(c.now, now)
	c.tick()
	if happened != nil {
		happened()
	}
	c.processReady()
	c.finishStep()
	out := c.out
	c.out = effects{}
	return out
}

// tick runs the heartbeats that are due. Who was away for long need not live
// through all of it: two election times are enough to lose any office.
func (c *core) tick() {
	if due := c.now - 2*c.election; c.nextTick < due {
		c.nextTick = due
	}
	for ; c.nextTick <= c.now; c.nextTick += c.heartbeat {
		c.recoverRaftPanic(c.raft.Tick)
		c.reportSnapshotsSent()
		c.processReady()
		c.tryBootstrap()
		c.sendNotices()
		c.renewLease()
	}
}

// recoverRaftPanic runs what may make raft panic, which a message can do that no proxy
// sends. Then raft starts anew from storage, as after a crash: nothing has been
// sent that storage does not have.
func (c *core) recoverRaftPanic(f func()) {
	defer func() {
		if p := recover(); p != nil {
			c.warn("election started anew", "reason", p, "stack", panics.Record(p))
			c.failRequests(ErrUnknown)
			c.startRaft()
		}
	}()
	f()
}

// processReady carries out what raft wants, until it wants nothing more.
func (c *core) processReady() {
	for c.raft.HasReady() {
		rd := c.raft.Ready()
		c.persistReady(rd)
		for _, m := range rd.Messages {
			c.sendRaftMessage(m)
		}
		for _, e := range rd.CommittedEntries {
			c.applyEntry(e)
		}
		for _, r := range rd.ReadStates {
			c.confirmLeaseRequests(r)
		}
		if rd.SoftState != nil {
			c.out.stateChanged = true
		}
		c.raft.Advance(rd)
	}
	c.compactLog()
}

// persistReady stores what raft wants stored, in memory and by the effects on disk.
func (c *core) persistReady(rd raft.Ready) {
	var w diskWrite
	if !raft.IsEmptySnap(rd.Snapshot) {
		w.snapshot, w.clearEntries = rd.Snapshot, true
		must(c.storage.ApplySnapshot(rd.Snapshot))
		c.restoreSnapshot(rd.Snapshot)
	}
	w.entries = rd.Entries
	must(c.storage.Append(rd.Entries))
	if !raft.IsEmptyHardState(rd.HardState) {
		must(c.storage.SetHardState(rd.HardState))
		if rd.MustSync || w.clearEntries {
			w.hardState = c.hardStateToPersist(rd.HardState)
		}
	}
	if w.snapshot != nil || len(w.entries) > 0 || w.hardState != nil {
		c.out.persist = append(c.out.persist, w)
	}
}

// hardStateToPersist is what is written down of raft's state.
func (c *core) hardStateToPersist(h *pb.HardState) *pb.HardState {
	if c.bugs.dropVotes {
		return &pb.HardState{Term: new(h.GetTerm()), Vote: new(uint64), Commit: new(h.GetCommit())}
	}
	return h
}

// restoreSnapshot takes the record out of a snapshot that another voter has sent.
func (c *core) restoreSnapshot(s *pb.Snapshot) {
	r, err := decodeState(s.GetData())
	must(err) // checked when it came in
	c.snapshot, c.votersChanged = s, false
	c.state, c.applied, c.appliedTerm = r, s.GetMetadata().GetIndex(), s.GetMetadata().GetTerm()
	c.confState = s.GetMetadata().GetConfState()
	c.client.learnDecree(c.state.Decree)
	c.out.stateChanged = true
}

// applyEntry applies a committed entry to the record.
func (c *core) applyEntry(e *pb.Entry) {
	d, err := decodeEntry(e)
	if err == nil && d.change != nil {
		c.confState = c.raft.ApplyConfChange(d.change)
		c.state.applyVoterChange(d.change, d.command.Voter)
		c.votersChanged, c.coordinator.voterChangePending = true, false
	} else if err == nil {
		err = c.state.apply(d.command)
	}
	c.applied, c.appliedTerm = e.GetIndex(), e.GetTerm()
	if c.client.learnDecree(c.state.Decree) || d.command.Maintenance != nil {
		c.coordinator.lastNotice = 0 // everybody is to hear of it at once
	}
	c.completeRequest(d.command.ID, err)
	c.out.stateChanged = true
}

// Entries kept in memory and on disk: snapshot every so many, and so many older
// ones for who is a little behind.
const (
	snapshotEvery   = 256
	trailingEntries = 64
)

// compactLog puts a snapshot in the place of old entries. A new voter takes only one
// that it is in, so each change of voters makes one.
func (c *core) compactLog() {
	last := c.snapshot.GetMetadata().GetIndex()
	if c.applied < last+snapshotEvery && !c.votersChanged || c.applied <= last {
		return
	}
	s, err := c.storage.CreateSnapshot(c.applied, c.confState, c.state.encode())
	must(err)
	c.snapshot, c.votersChanged = s, false
	if first, _ := c.storage.FirstIndex(); c.applied >= first+trailingEntries {
		must(c.storage.Compact(c.applied - trailingEntries))
	}
	c.out.persist = append(c.out.persist, diskWrite{snapshot: s})
}

// sendRaftMessage sends one of raft's messages.
func (c *core) sendRaftMessage(m *pb.Message) {
	name := c.nameOf(m.GetTo())
	if m.GetType() == pb.MsgSnap {
		c.snapshotsSent = append(c.snapshotsSent, m.GetTo())
	}
	if name == "" {
		return
	}
	c.sendRaw(name, kindRaft, marshal(m))
}

// reportSnapshotsSent has raft go on with those whom it has sent a snapshot since the
// last heartbeat. Whether it has arrived it finds out by itself.
func (c *core) reportSnapshotsSent() {
	for _, to := range c.snapshotsSent {
		c.raft.ReportSnapshot(to, raft.SnapshotFinish)
	}
	c.snapshotsSent = nil
}

// nameOf gives the name of a storage's number, "" if nobody is known by it.
func (c *core) nameOf(number uint64) string {
	if name, ok := c.state.Voters[number]; ok {
		return name
	}
	for _, p := range c.members {
		if p.number == number {
			return p.id
		}
	}
	return c.names[number]
}

// isRaftLeader reports whether raft takes this proxy for the leader.
func (c *core) isRaftLeader() bool {
	return c.raft.BasicStatus().RaftState == raft.StateLeader
}

// isCoordinator reports whether this proxy leads and has applied everything that
// was decided before it did.
func (c *core) isCoordinator() bool {
	s := c.raft.BasicStatus()
	return s.RaftState == raft.StateLeader && c.appliedTerm == s.GetTerm()
}

// finishStep follows up on what the step has changed in raft.
func (c *core) finishStep() {
	if !c.isRaftLeader() {
		c.stepDown()
	} else if term := c.raft.BasicStatus().GetTerm(); c.coordinator.term != term {
		c.stepDown()
		c.coordinator = coordinator{term: term, since: c.now, holders: map[holderID]*leaseHolder{}}
	}
	c.grantConfirmedLeases()
	c.notice.expire(c)
	c.client.updateLease(c)
	c.notifyGuest()
}

// stepDown ends this proxy's time as coordinator. Whoever waits for an outcome does
// not learn it.
func (c *core) stepDown() {
	if c.coordinator.term == 0 {
		return
	}
	c.coordinator = coordinator{}
	c.failRequests(ErrUnknown)
	c.out.stateChanged = true
}

// failRequests ends all requests.
func (c *core) failRequests(err error) {
	for _, id := range slices.SortedFunc(maps.Keys(c.waiting), func(a, b requestID) int { return int(a.Number) - int(b.Number) }) {
		c.completeRequest(id, err)
	}
}

func (c *core) completeRequest(id requestID, err error) {
	if _, ok := c.waiting[id]; ok {
		delete(c.waiting, id)
		c.out.results = append(c.out.results, requestResult{id, err})
	}
}
