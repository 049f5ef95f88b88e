package election

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/lsnproxy/lsnproxy/internal/panics"
)

// Messages are untrusted: decoding is bounded, and input that would make raft panic is rejected.

// stateMachine is the election's deterministic state machine: Raft, the replicated state and the write
// lease rules. It reads no clock, starts no goroutine and does no I/O. The caller passes it the
// time and an event, and gets back the disk writes and messages to carry out. It is not safe for
// concurrent use. Times are durations since an arbitrary start, on a monotonic clock.
type stateMachine struct {
	settings
	self peer
	now  time.Duration

	bootstrap       bootstrapState
	pendingProposal pendingProposal
	storage         *raft.MemoryStorage
	snapshot        *pb.Snapshot // the latest snapshot in storage
	raft            *raft.RawNode
	state           replicatedState
	applied         uint64        // index of the last Raft log entry applied to the replicated state
	appliedTerm     uint64        // Raft term of the last applied entry
	confState       *pb.ConfState // Raft's voter configuration as of the last applied entry
	nextTick        time.Duration

	members  map[string]peer   // the other members according to gossip, by ID
	names    map[uint64]string // member IDs of the senders of Raft messages, keyed by Raft ID
	waiting  map[requestID]struct{}
	requests uint64 // number of requests submitted so far

	snapshotsSent []uint64 // recipients of a snapshot since the last heartbeat
	votersChanged bool     // the voters have changed since the last local snapshot

	started       bool // the first step has run, so now is set
	confirmations confirmationTimes
	votersSince   time.Duration // no voter change was applied after this time

	checkpoint  checkpoint
	diskFailure *diskFailure // nil unless Raft is suspended after a failed write

	client      leaseClient
	coordinator coordinator
	notice      receivedNotice
	sharing     identitySharing

	out  stateMachineOutput
	bugs injectedBugs
}

// settings holds the options that the election's state machine uses.
type settings struct {
	heartbeat, election, lease time.Duration
	hold                       time.Duration // the lease duration plus the allowance for clock drift
	voters                     []string
	expect                     int
	standalone                 bool
	warn                       func(text string, args ...any)
	listUnchecked              func(Decree, json.RawMessage) []string
}

// peer describes one proxy process. The field number identifies the proxy's data directory and
// serves as its Raft ID. The field cluster is the cluster that this directory belongs to, and
// incarnation is a random number for each process.
type peer struct {
	id          string
	number      uint64
	cluster     uint64
	incarnation uint64
	gone        bool // gossip reports that the member has failed or left
}

// injectedBugs are deliberate bugs that the simulation must detect. Only tests set them.
type injectedBugs struct {
	skipReadIndex   bool // grant leases without confirming leadership with a majority
	skipLeaseWait   bool // a new coordinator does not wait for its predecessors' leases
	dropVotes       bool // do not persist votes
	mergeGuestLease bool // treat the old and the new process of a take-over as one lease holder

	forgetConfirmations bool // a voter does not record that it has confirmed a lease
	trustOneVoter       bool // the wait for earlier leases counts from one voter's report, not a majority's
	sendUnstored        bool // send the messages of a step whose disk write failed

	skipSyncSetConfirmation bool // act like a coordinator of release 0.2.0, which ignores the synchronous set
}

// stateMachineOutput are the outputs of one step of the state machine. The disk writes in the field persist
// must be complete before any message, result or new State is released.
type stateMachineOutput struct {
	persist  []diskWrite
	send     []outgoingMessage
	results  []requestResult
	received []delivery
	// stateChanged means that State has changed. leaseRenewed means that only the lease's expiry
	// has.
	stateChanged, leaseRenewed bool
}

// diskWrite is one update of the stored state. Nil fields are left unchanged.
type diskWrite struct {
	bootstrap    *bootstrapState
	snapshot     *pb.Snapshot // replaces the stored Raft log entries up to its index, or all of them if clearEntries is set
	clearEntries bool
	entries      []*pb.Entry // Raft log entries that replace the stored ones from the first entry's index onward
	hardState    *pb.HardState
}

type outgoingMessage struct {
	to      string
	body    []byte
	toGuest bool // deliver to the old process that this one has replaced, and ignore the recipient field
}

// requestResult is the outcome of a request submitted to the election's state machine.
type requestResult struct {
	to  requestID
	err error
}

// delivery is an application message from another proxy, to be passed to the Options.Received
// callback.
type delivery struct {
	from string
	body []byte
}

// storedState is the state that the election's state machine starts from, normally read from disk.
type storedState struct {
	bootstrap bootstrapState
	hardState *pb.HardState
	snapshot  *pb.Snapshot // nil until the cluster is bootstrapped and its state has arrived
	entries   []*pb.Entry
	handover  *handoverState // state inherited from the process that this one replaces; set only for a standalone proxy
}

// newStateMachine returns an election state machine that resumes from the given stored state.
func newStateMachine(s settings, self peer, stored storedState) *stateMachine {
	if s.warn == nil {
		s.warn = func(string, ...any) {}
	}
	c := &stateMachine{
		settings: s, self: self, bootstrap: stored.bootstrap, storage: raft.NewMemoryStorage(),
		members: map[string]peer{}, names: map[uint64]string{}, waiting: map[requestID]struct{}{},
	}
	c.self.cluster = stored.bootstrap.Cluster
	if stored.snapshot != nil {
		must(c.storage.ApplySnapshot(stored.snapshot))
	}
	must(c.storage.Append(stored.entries))
	if stored.hardState != nil {
		// The stored commit index may be out of date, because a change of that index alone is not
		// written to disk. Raise it to the snapshot's index, which is known to be committed.
		stored.hardState.Commit = new(max(stored.hardState.GetCommit(), stored.snapshot.GetMetadata().GetIndex()))
		must(c.storage.SetHardState(stored.hardState))
	}
	c.startRaft()
	if s.standalone {
		c.initStandalone(stored.handover)
	}
	return c
}

// must panics if err is not nil. It is for in-memory operations that cannot fail.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// startRaft starts or restarts Raft from the in-memory storage.
func (c *stateMachine) startRaft() {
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
	c.raft = c.newRawNode(c.storage, c.applied)
	c.resetConfirmationTimes()
	c.client.storeLeaderRecord(c.state.Decree)
	c.out.stateChanged = true
}

func (c *stateMachine) newRawNode(storage raft.Storage, applied uint64) *raft.RawNode {
	node, err := raft.NewRawNode(&raft.Config{
		ID: c.self.number, Storage: storage, Applied: applied,
		ElectionTick: int(c.election / c.heartbeat), HeartbeatTick: 1,
		PreVote: true, CheckQuorum: true, StepDownOnRemoval: true,
		DisableProposalForwarding: true,
		MaxSizePerMsg:             maxMessage / 4, MaxInflightMsgs: 64, MaxUncommittedEntriesSize: maxMessage,
		Logger: raftLogger{},
	})
	must(err)
	return node
}

// processEvent advances the state machine's clock to the given time, runs the given function if it is not
// nil, and returns the resulting effects.
func (c *stateMachine) processEvent(now time.Duration, handleEvent func()) stateMachineOutput {
	c.now = max(c.now, now)
	if !c.started {
		c.started = true
		c.resetConfirmationTimes()
	}
	c.takeCheckpoint()
	c.runDueHeartbeats()
	if handleEvent != nil {
		handleEvent()
	}
	c.processRaftReady()
	c.updateRoleAndLeases()
	out := c.out
	c.out = stateMachineOutput{}
	return out
}

// runDueHeartbeats runs the heartbeats that are due. After a long pause it runs only those of the last two
// election timeouts, which is enough for a stale leader to step down.
func (c *stateMachine) runDueHeartbeats() {
	if due := c.now - 2*c.election; c.nextTick < due {
		c.nextTick = due
	}
	for ; c.nextTick <= c.now; c.nextTick += c.heartbeat {
		c.runWithRaftPanicRecovery(c.raft.Tick)
		c.reportSnapshotsSent()
		c.processRaftReady()
		c.tryBootstrap()
		c.sendStateToNonVoters()
		c.renewLease()
	}
}

// runWithRaftPanicRecovery runs f, which calls into raft. A malformed message can make raft panic; Raft is
// then restarted from storage, as after a crash. That is safe because messages are sent only after
// their state is stored.
func (c *stateMachine) runWithRaftPanicRecovery(f func()) {
	defer func() {
		if p := recover(); p != nil {
			c.warn("restarting Raft after a panic", "reason", p, "stack", panics.Record(p))
			c.failRequests(ErrUnknown)
			c.startRaft()
		}
	}()
	f()
}

// processRaftReady handles raft's Ready batches until there are no more, and then compacts the log.
func (c *stateMachine) processRaftReady() {
	if c.diskFailure != nil {
		return
	}
	for c.raft.HasReady() {
		rd := c.raft.Ready()
		c.persistRaftReady(rd)
		for _, m := range rd.Messages {
			c.recordConfirmation(m)
			c.sendRaftMessage(m)
		}
		for _, e := range rd.CommittedEntries {
			c.applyEntry(e)
		}
		for _, r := range rd.ReadStates {
			c.markLeaseRequestConfirmed(r)
		}
		if rd.SoftState != nil {
			c.out.stateChanged = true
		}
		c.raft.Advance(rd)
	}
	c.compactLog()
}

// persistRaftReady stores a Ready batch in the in-memory storage and queues it for the disk.
func (c *stateMachine) persistRaftReady(rd raft.Ready) {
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

// hardStateToPersist returns the Raft hard state to write to disk. That is h itself, unless a test
// has injected the bug of not storing votes.
func (c *stateMachine) hardStateToPersist(h *pb.HardState) *pb.HardState {
	if c.bugs.dropVotes {
		return &pb.HardState{Term: new(h.GetTerm()), Vote: new(uint64), Commit: new(h.GetCommit())}
	}
	return h
}

// restoreSnapshot replaces the replicated state with a snapshot from the Raft leader.
func (c *stateMachine) restoreSnapshot(s *pb.Snapshot) {
	r, err := decodeState(s.GetData())
	must(err) // the snapshot was validated on receipt
	c.snapshot, c.votersChanged, c.votersSince = s, false, c.now
	c.state, c.applied, c.appliedTerm = r, s.GetMetadata().GetIndex(), s.GetMetadata().GetTerm()
	c.confState = s.GetMetadata().GetConfState()
	c.client.storeLeaderRecord(c.state.Decree)
	c.out.stateChanged = true
}

// applyEntry applies a committed entry to the replicated state.
func (c *stateMachine) applyEntry(e *pb.Entry) {
	d, err := decodeEntry(e)
	if err == nil && d.change != nil {
		c.confState = c.raft.ApplyConfChange(d.change)
		c.state.applyVoterChange(d.change, d.command.Voter)
		c.votersChanged, c.votersSince, c.coordinator.voterChangePending = true, c.now, false
	} else if err == nil {
		err = c.state.apply(d.command)
	}
	c.state.updateSyncSet(d.command, e.GetTerm(), c.appliedTerm)
	c.applied, c.appliedTerm = e.GetIndex(), e.GetTerm()
	if c.client.storeLeaderRecord(c.state.Decree) || d.command.Maintenance != nil || d.command.Dead != nil {
		c.coordinator.lastNotice = 0 // notify the non-voting members at once
	}
	c.completeRequest(d.command.ID, err)
	c.out.stateChanged = true
}

// A snapshot is taken every snapshotEvery Raft log entries. The last trailingEntries entries before
// it stay in memory, for voters that lag slightly.
const (
	snapshotEvery   = 256
	trailingEntries = 64
)

// compactLog replaces old entries with a snapshot. It also takes one after every voter change,
// because a new voter accepts only a snapshot that includes it.
func (c *stateMachine) compactLog() {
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

// sendRaftMessage queues a Raft message, or drops it if the recipient is unknown.
func (c *stateMachine) sendRaftMessage(m *pb.Message) {
	name := c.memberIDForRaftID(m.GetTo())
	if m.GetType() == pb.MsgSnap {
		c.snapshotsSent = append(c.snapshotsSent, m.GetTo())
	}
	if name == "" {
		return
	}
	c.queueMessage(name, kindRaft, mustMarshalProto(m))
}

// reportSnapshotsSent tells raft that the snapshots sent since the last heartbeat were delivered,
// so that replication resumes. Raft detects a lost snapshot by itself.
func (c *stateMachine) reportSnapshotsSent() {
	for _, to := range c.snapshotsSent {
		c.raft.ReportSnapshot(to, raft.SnapshotFinish)
	}
	c.snapshotsSent = nil
}

// memberIDForRaftID returns the member ID of the proxy with the given Raft ID, or "" if it is unknown.
func (c *stateMachine) memberIDForRaftID(number uint64) string {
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

// isRaftLeader reports whether this proxy is the Raft leader.
func (c *stateMachine) isRaftLeader() bool {
	return c.raft.BasicStatus().RaftState == raft.StateLeader
}

// isCoordinator reports whether this proxy is the Raft leader and has applied all entries of
// earlier terms.
func (c *stateMachine) isCoordinator() bool {
	s := c.raft.BasicStatus()
	return s.RaftState == raft.StateLeader && c.appliedTerm == s.GetTerm()
}

// updateRoleAndLeases ends a step of the state machine. It reacts to a change of Raft leadership, grants and
// renews leases, and sends the current state to the old process of a take-over.
func (c *stateMachine) updateRoleAndLeases() {
	if !c.isRaftLeader() {
		c.stepDown()
	} else if term := c.raft.BasicStatus().GetTerm(); c.coordinator.term != term {
		c.stepDown()
		c.coordinator = coordinator{
			term: term, earlierLeasesBegan: c.now,
			lastConfirmed: map[uint64]time.Duration{}, holders: map[holderID]*leaseHolder{},
		}
	}
	c.confirmSyncSet()
	c.grantConfirmedLeases()
	c.notice.forgetSilentCoordinator(c)
	c.client.updateLease(c)
	c.notifyOldProcess()
}

// stepDown discards the coordinator's state, if there is any, and fails pending requests with
// ErrUnknown.
func (c *stateMachine) stepDown() {
	if c.coordinator.term == 0 {
		return
	}
	c.coordinator = coordinator{}
	c.failRequests(ErrUnknown)
	c.out.stateChanged = true
}

// failRequests completes all pending requests with err.
func (c *stateMachine) failRequests(err error) {
	for _, id := range slices.SortedFunc(maps.Keys(c.waiting), func(a, b requestID) int { return int(a.Number) - int(b.Number) }) {
		c.completeRequest(id, err)
	}
}

func (c *stateMachine) completeRequest(id requestID, err error) {
	if _, ok := c.waiting[id]; ok {
		delete(c.waiting, id)
		c.out.results = append(c.out.results, requestResult{id, err})
	}
}
