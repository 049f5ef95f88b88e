package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Settings are the operator's failover settings. See configs/lsnproxy.yaml.
type Settings struct {
	Mode Mode
	// Timeout is how long the leader must be unreachable to count as lost. A follower that has
	// heard from the leader within this time proves that the leader is alive. Timeout is also how
	// long a failover waits for unreachable followers.
	Timeout time.Duration
	// Sync allows a promotion only if the target is sure to have every commit that synchronous
	// standbys confirmed.
	Sync bool
	// MaxLost is how many bytes of the former leader's known WAL may be missing on the follower
	// that is promoted.
	MaxLost uint64
	// RequireAll allows a promotion only if the final LSN of every follower is known.
	RequireAll bool
	// Drain is how long a switchover may block writes. It is aborted in time for that.
	Drain time.Duration
	// RequireFence allows a promotion only after the fence hook has succeeded.
	RequireFence bool
	// RequireStandby, together with Sync, keeps a failover from beginning if the new leader would
	// have too few synchronous standbys to commit.
	RequireStandby bool
	Limit          Limit
}

// Mode determines whether the proxies promote followers or only observe promotions.
type Mode uint8

// The modes.
const (
	Observe Mode = iota // another tool promotes; the leader of the newest timeline is used
	Promote             // the coordinator promotes
)

// UnmarshalText implements encoding.TextUnmarshaler.
func (m *Mode) UnmarshalText(text []byte) error {
	switch string(text) {
	case "observe":
		*m = Observe
	case "promote":
		*m = Promote
	default:
		return fmt.Errorf("want observe or promote, not %q", text)
	}
	return nil
}

func (m Mode) String() string { return [...]string{"observe", "promote"}[m] }

// Trigger is the cause of a leader change.
type Trigger string

// The values of Trigger. The trigger Observed is a promotion by another tool. The trigger Returned
// means that the former leader came back before any node was promoted.
const (
	Failover   Trigger = "failover"
	Switchover Trigger = "switchover"
	Observed   Trigger = "observed"
	Returned   Trigger = "returned"
)

// Phase is the stage that a leader change has reached.
type Phase string

// The values of Phase. Only three are stored with a leader change: the phase Fence (writes are
// stopped and no node is chosen yet), the phase Promotion (only the chosen node may be promoted)
// and the phase Repoint (the chosen node is the leader). The others appear only in the status and
// in logs.
const (
	Steady     Phase = "steady"
	Suspect    Phase = "suspect"
	Agree      Phase = "agree"
	Fence      Phase = "fence"
	Measure    Phase = "measure"
	Choose     Phase = "choose"
	CatchingUp Phase = "catch-up" // the preferred candidate receives missing WAL from another follower
	Replay     Phase = "drain"    // waiting for the target to replay its WAL
	Promotion  Phase = "promote"
	Publish    Phase = "publish"
	Repoint    Phase = "repoint"
	Record     Phase = "record"

	Maintained Phase = "maintenance" // the leader is unreachable during a maintenance window
	Stalled    Phase = "stalled"     // the leader answers but cannot commit, and is not being replaced
	Postponed  Phase = "postponed"   // the leader has failed, but a failover is delayed or would not help
	Unled      Phase = "unled"       // there is no leader, and the proxies are waiting for another tool to promote one
)

// Change is the progress of one leader change. It is stored as JSON in the replicated leader
// record, so that the next coordinator can continue the change.
type Change struct {
	Trigger  Trigger `json:"trigger"`
	Phase    Phase   `json:"phase"`
	Why      string  `json:"why"`
	Began    int64   `json:"began"` // Unix milliseconds
	Old      string  `json:"old,omitempty"`
	Timeline uint32  `json:"timeline"`       // the former leader's timeline
	Want     string  `json:"want,omitempty"` // the requested switchover target; "" for the best follower
	// End is the highest LSN that the former leader is known to have written.
	End lsn.LSN `json:"end"`
	// Flushed is the highest LSN that it is known to have flushed. It is set only if End is beyond that.
	Flushed lsn.LSN `json:"flushed,omitempty"`
	// Sync is the former leader's last known synchronous replication state.
	Sync Sync `json:"sync"`
	// Returned lists the standbys that may have reconnected to the former leader just before it was
	// lost.
	Returned []Standby `json:"returned,omitempty"`
	// Covered is the receive LSN of an earlier target that was declared dead. A follower that has
	// reached it has every commit that this target had.
	Covered lsn.LSN `json:"covered,omitempty"`
	// Stall is set if the former leader is replaced because it answered but could not commit.
	Stall CommitCause `json:"stall,omitempty"`
	// Restored is set if the former leader is replaced because it has lost WAL.
	Restored RestoreEvidence `json:"restored,omitempty"`
	// TargetRestored is set once Target has accepted writes without the WAL up to Complete.
	TargetRestored bool `json:"target_restored,omitempty"`
	// CatchUps holds, by address, when each candidate began to catch up, in Unix milliseconds.
	CatchUps map[string]int64 `json:"catch_ups,omitempty"`
	// FenceHookDone is set when the fence hook no longer delays the promotion of Target.
	FenceHookDone bool `json:"fence_hook_done,omitempty"`
	// EndIsFinal is set if End was read from the former leader after it had become a follower.
	EndIsFinal bool `json:"end_is_final,omitempty"`
	// Adopt is the rival that an operator has made the next leader.
	Adopt string `json:"adopt,omitempty"`
	// AcceptsLoss is set if Adopt may lack anything. Otherwise mode Promote checks it again once writes have stopped.
	AcceptsLoss bool `json:"accepts_loss,omitempty"`
	// Rivals holds the addresses of the promoted rivals that have blocked the change.
	Rivals []string `json:"rivals,omitempty"`
	// AcceptSlotLoss repeats the field of a switchover's Wish.
	AcceptSlotLoss bool `json:"accept_slot_loss,omitempty"`
	// ShutDownAt is when a switchover told the former leader's agent to shut that server down, in
	// Unix milliseconds. Want is then the follower to promote.
	ShutDownAt int64 `json:"shut_down_at,omitempty"`
	// WasShutDown is set with ShutDownAt, and stays set if a failover completes the change. The former leader has not failed.
	WasShutDown bool `json:"was_shut_down,omitempty"`

	Target   string  `json:"target,omitempty"`
	Position lsn.LSN `json:"position,omitempty"` // the receive LSN of the node to promote, at the time when it was chosen
	Complete lsn.LSN `json:"complete,omitempty"` // the end of the last record that it is known to have had then
	Run      int64   `json:"run,omitempty"`      // its Identity.Run then
	Lost     uint64  `json:"lost,omitempty"`     // bytes of the former leader's WAL that the promoted node lacks
	Promoted int64   `json:"promoted,omitempty"` // when the promoted node was published as the leader, in Unix milliseconds
}

// Decree is the leader record that a majority of the proxies has stored: the current leader, its
// epoch, and any leader change in progress.
type Decree struct {
	Epoch    uint64
	System   uint64
	Leader   string // the leader's address; "" while no proxy may write
	Timeline uint32
	Change   *Change // nil if no change is in progress
}

// Sight is what one proxy sees of the leader. Each proxy sends its Sight to the coordinator.
type Sight struct {
	Leader   string        `json:"leader"`
	Silent   time.Duration `json:"silent"` // how long the node has not responded as a leader; 0 if it responds
	Timeline uint32        `json:"timeline"`
	End      lsn.LSN       `json:"end"` // the leader's flush LSN at its last response
	// Acked holds, for each recent timeline, the highest position of a commit that this proxy
	// acknowledged to a client.
	Acked []lsn.Position `json:"acked,omitempty"`
	// Unplaced lists the timelines on which this proxy acknowledged commits with an unknown LSN.
	Unplaced []uint32 `json:"unplaced,omitempty"`
	Sync     Sync     `json:"sync"`
	// HonorsDead is false in the reports of older releases, which ignore that a server was declared
	// dead.
	HonorsDead bool `json:"honors_dead,omitempty"`

	// Proxies of older versions do not send the following fields.

	// Unanswered is set if the node has not responded recently. Silent may still be 0, because it does
	// not count the time before this proxy started or while it was suspended.
	Unanswered bool `json:"unanswered,omitempty"`
	// Stall is set if the leader answers but cannot commit.
	Stall      CommitCause   `json:"stall,omitempty"`
	StalledFor time.Duration `json:"stalled_for,omitempty"`
	StallWhy   string        `json:"stall_why,omitempty"`
	// Reaches lists the nodes that answer this proxy's health checks.
	Reaches []string `json:"reaches,omitempty"`

	member string // the ID of the proxy that sent the report; "" for this proxy's own
}

// Wish is an operator's request for a switchover.
type Wish struct {
	To string `json:"to"` // the target's address; "" for the best follower
	// AcceptSlotLoss allows the switchover even if the target lacks logical replication slots.
	AcceptSlotLoss bool `json:"accept_slot_loss,omitempty"`
}

// Input holds the settings and the cluster state from which the function Next plans the next
// failover action.
type Input struct {
	Settings
	Now    topology.Instant
	Wall   int64 // wall clock time in Unix milliseconds
	Decree Decree
	Fenced bool             // every proxy has acknowledged the current leader record, or its write lease for an earlier epoch has expired
	Since  topology.Instant // when all writes of earlier epochs were first known to have stopped
	Voters int
	Sights []Sight // recent reports of the voters; this proxy's comes first
	// Acked holds the highest positions of the commits acknowledged to clients, collected from all
	// proxies that have reported to this coordinator.
	Acked    []lsn.Position
	Unplaced []uint32 // timelines on which some proxy acknowledged commits with an unknown LSN
	Nodes    []Node
	Wish     *Wish
	wishedAt topology.Instant // when Wish arrived
	// Mark is the former leader's flush LSN after all proxies stopped writing. In a switchover, the
	// node to promote must reach this LSN. It is 0 until this coordinator has flushed the former
	// leader's WAL.
	Mark lsn.LSN
	// Recorded is set once this coordinator has added the current change to the failover history.
	Recorded bool
	// Maintenance is set during a maintenance window, in which an unreachable leader is not
	// replaced.
	Maintenance bool
	windowSeen  topology.Instant // when this proxy last saw such a window open; 0 if it never has
	// OldLeaderLease is, once a target is chosen, the time until which the former leader's agent
	// may let that server accept writes. It is 0 if the agent has confirmed the fence.
	OldLeaderLease topology.Instant
	// TargetUninformed is set, for a second at most, while the target's agent has yet to learn of the choice.
	// If the coordinator failed during the promotion, that agent would keep the server stopped as a rival.
	TargetUninformed bool

	History   []election.Failover // the completed leader changes
	FenceHook FenceHook
	Requests  PromotionRequests

	Stored *StoredSync   // the stored synchronous replication state; nil if there is none
	Dead   []Declaration // the servers that an operator has declared dead

	remembered clusterTimeline // see Options.RememberedSystem; it counts only until a leader is recorded

	// atLoss is the failover as it would have begun when the leader stopped answering every proxy and
	// follower, or nil. It can be postponed for long.
	atLoss *Change
}

// Do is the action of a Step.
type Do uint8

// The actions.
const (
	Wait          Do = iota // do nothing for now
	Decide                  // store Step.Decree as the new leader record
	StopReceiver            // stop the node's WAL receiver
	ReadOnly                // turn on default_transaction_read_only on the node
	FlushWAL                // flush the former leader's WAL and record the LSN of its end
	ResumeReplay            // resume paused replay on the node
	PromoteNode             // promote the node
	PrepareLeader           // make the node writable and set its synchronous_standby_names to the value in Step.To
	RepointNode             // make the node stream from the address in Step.To
	DropSlot                // drop the node's replication slot that is named in Step.To
	RecordChange            // add the change to the failover history
	Refuse                  // reject the switchover request
	// create a replication slot whose name identifies the server, replacing the slot named in
	// Step.To, if any
	CreateMarkerSlot
	SetStandbySlots // set the node's synchronized_standby_slots to the value in Step.To
	CatchUp         // make the node stream from the follower in Step.To until a target is chosen
	RunFenceHook    // start the fence hook for the node; Step.To is the target
	WakeFollower    // reload the follower's configuration, which ends its waits between two attempts
	EndConflict     // terminate the transactions that block the follower's replay
)

func (d Do) String() string {
	return [...]string{"wait", "decide", "quiet", "read-only", "mark", "hasten", "promote", "ready", "repoint", "drop slot", "record", "refuse", "identify", "unlist", "catch up", "fence hook", "wake", "end conflict"}[d]
}

// Step is the next action of the plan, with the reason for it.
type Step struct {
	Do      Do
	Phase   Phase
	Node    string // address of the node to act on
	To      string // the action's argument: an address, a slot name or a setting's value
	Decree  Decree // the new leader record, if the action is to store one
	Blocked bool   // no progress is possible until an operator acts or a node returns
	Why     string

	needsSample bool // the step waits until package lagwatch has sampled Node
}

// Next returns the next step for the given state. It has no side effects. Only the coordinator may
// execute the step.
func Next(in Input) Step {
	c := in.Decree.Change
	in.hideDeadNodes()
	if s, ok := in.planReplaceDeadServer(); ok {
		return s
	}
	if c != nil && in.Decree.Leader == "" {
		if s, ok := in.planWaitForHook(c.Phase); ok {
			return s
		}
	}
	if s, ok := in.detectLeaderAddressChange(); ok {
		return s
	}
	if s, ok := in.detectExternalPromotion(); ok {
		return s
	}
	switch {
	case c == nil && in.Decree.Leader == "":
		return in.adoptExistingLeader()
	case c == nil || c.Phase == Repoint:
		return in.planStepWithKnownLeader()
	case c.Trigger == Observed && in.Mode == Observe:
		return in.planAdoptExternalLeader()
	case c.Phase == Promotion:
		return in.recordRivalIfBlocked(in.endConflictFirst(in.planPromotion()))
	case c.Trigger == Switchover:
		return in.planSwitchover()
	default:
		return in.recordRivalIfBlocked(in.endConflictFirst(in.restoreStalledLeaderIfStuck(in.planFailover())))
	}
}

// adoptExistingLeader records the node that already accepts writes as the leader. It applies if no leader
// is recorded and no change is in progress, as at the first start. A node on a timeline older than
// the recorded one is a former leader and is ignored.
func (in *Input) adoptExistingLeader() Step {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.Mode == Promote && in.seemsRestored(n, false) && !in.seemsRestored(n, true) {
			return Step{Phase: Choose, Node: n.Address, Why: "checking again, because its followers seem to have more WAL"}
		}
	}
	if s, ok := in.planResumeStoredLeader(); ok {
		return s
	}
	leader, why := in.findSoleLeader()
	if leader == nil {
		return Step{Phase: Choose, Blocked: why != reasonNoHealthCheck, Why: why}
	}
	if older := in.findOlderLeaderInUse(leader); older != nil {
		isProven := older.isReachable() && in.wasLeaderBeforeRestart(older) && in.hasStreamingFollowerOn(older.Timeline) && !in.hasStreamingFollowerOn(leader.Timeline)
		if !isProven {
			return in.newBlockedStep("%s leads timeline %d, %s has led timeline %d, and no record says which is the leader",
				leader.Address, leader.Timeline, older.Address, older.Timeline)
		}
		leader = older
	}
	if !in.Fenced && in.Decree.Epoch > 0 {
		return Step{Phase: Fence, Why: "waiting for all proxies to stop writing"}
	}
	return in.newLeaderRecordStep(Publish, leader.Address, leader.Timeline, nil, "leader found on timeline %d", leader.Timeline)
}

const reasonNoHealthCheck = "waiting for the first health check of every node"

func (in *Input) awaitsFirstHealthCheck() bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.awaitsFirstHealthCheck() })
}

// newestRecordedTimeline returns the newest timeline that is known to have had this cluster's leader.
func (in *Input) newestRecordedTimeline() uint32 {
	newest := max(in.Decree.Timeline, in.storedTimeline())
	if in.Decree.Timeline == 0 && in.remembered.system == in.systemID() {
		return max(newest, in.remembered.timeline)
	}
	return newest
}

// findSoleLeader returns the only node that is a leader on the newest timeline, or else nil and the
// reason.
func (in *Input) findSoleLeader() (*Node, string) {
	if in.awaitsFirstHealthCheck() {
		return nil, reasonNoHealthCheck
	}
	newest := in.newestRecordedTimeline()
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.inCluster(n) && !in.isPassedOver(n) {
			newest = max(newest, n.Timeline)
		}
	}
	var leader *Node
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !in.inCluster(n) || n.Follower || n.Timeline < newest || in.isPassedOver(n) {
			continue
		}
		if leader != nil && n.isSameServer(leader) {
			if !leader.isReachable() {
				leader = n
			}
			continue
		}
		if leader != nil {
			return nil, fmt.Sprintf("%s and %s both claim to be the leader on timeline %d", leader.Address, n.Address, newest)
		}
		leader = n
	}
	switch {
	case leader == nil:
		return nil, fmt.Sprintf("no node accepts writes on timeline %d or later", newest)
	case !leader.isReachable():
		return nil, leader.Address + " is unreachable: " + leader.Failed
	case in.Mode == Observe && leader.Denial != "":
		return nil, leader.Address + " claims to be the leader, but Patroni denies it: " + leader.Denial
	}
	return leader, ""
}

// planStepWithKnownLeader plans the next action while a leader is recorded. In order, it checks whether the
// leader is lost, finishes the last leader change, starts a requested switchover, does routine
// maintenance, and checks whether the leader can commit.
func (in *Input) planStepWithKnownLeader() Step {
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil {
		return in.planUnlistedLeader()
	}
	if in.Mode == Observe {
		if in.isLeadershipDeniedByPatroni(leader) {
			c := in.newLeaderChange(Observed, fmt.Sprintf("Patroni denies that %s leads: %s", leader.Address, leader.Denial))
			return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, c, "%s", c.Why)
		}
		if in.Decree.Change != nil {
			return in.finishLeaderChange()
		}
		return in.planObserveModeStep()
	}
	if s, lost := in.detectReplacedLeaderData(leader); lost {
		return s
	}
	if s, lost := in.detectLeaderLoss(); lost {
		return s
	}
	if leader.isReachable() && !in.inCluster(leader) { // nothing may be changed there
		return Step{Phase: Suspect, Node: leader.Address, Why: "the server at " + leader.Address + " belongs to another cluster"}
	}
	if in.Decree.Change != nil {
		return in.finishLeaderChange()
	}
	if in.Wish != nil {
		return in.beginSwitchover(leader)
	}
	// Routine steps continue while the leader is stalled: repointing a follower may be all that it needs.
	routine := in.planRoutineMaintenance()
	if s, stalled := in.detectStalledLeader(); stalled && (s.Do != Wait || routine.Do == Wait) {
		return s
	}
	return routine
}

func (in *Input) newWaitForFenceStep() Step {
	return Step{Phase: Fence, Why: "waiting for all proxies to stop writing"}
}

// newLeaderChange returns the initial state of a leader change that replaces the current leader.
func (in *Input) newLeaderChange(trigger Trigger, why string) *Change {
	c := &Change{
		Trigger: trigger, Phase: Fence, Why: why, Began: in.Wall,
		Old: in.Decree.Leader, Timeline: in.Decree.Timeline,
	}
	for _, s := range in.Sights {
		if s.Leader == c.Old && s.Timeline == c.Timeline && s.End > c.End {
			c.End = s.End
		}
	}
	if c.Sync = in.latestSyncReplicationState(c); c.Sync.StoredAt == 0 {
		c.End = max(c.End, c.Sync.Complete) // a report has no End once the server has stopped leading the timeline
	}
	c.Returned = in.possiblyReconnectedStandbys(c)
	return c
}

// newLeaderRecordStep returns a Step that stores a new leader record. The epoch is incremented if the
// leader, the timeline or the system identifier changes.
func (in *Input) newLeaderRecordStep(phase Phase, leader string, timeline uint32, c *Change, why string, args ...any) Step {
	d := Decree{Epoch: in.Decree.Epoch, System: in.systemID(), Leader: leader, Timeline: timeline, Change: c}
	if was := in.Decree; leader != was.Leader || timeline != was.Timeline || d.System != was.System {
		d.Epoch++
	}
	return Step{Do: Decide, Phase: phase, Node: leader, Decree: d, Why: fmt.Sprintf(why, args...)}
}

// systemID returns the system identifier in the leader record or, if the record has none, the one
// that [topology.ChooseSystem] finds.
func (in *Input) systemID() uint64 {
	if in.Decree.System != 0 {
		return in.Decree.System
	}
	votes := make([]topology.SystemVote, len(in.Nodes))
	for i := range in.Nodes {
		votes[i] = topology.SystemVote{System: in.Nodes[i].System, Leader: !in.Nodes[i].Follower}
	}
	if in.Stored != nil {
		return topology.ChooseSystem(votes, in.Stored.System)
	}
	return topology.ChooseSystem(votes, in.remembered.system)
}

// inCluster reports whether n has been seen and has the cluster's system identifier.
func (in *Input) inCluster(n *Node) bool { return n.Seen != 0 && n.System == in.systemID() }

func (in *Input) nodeAt(address string) *Node {
	for i := range in.Nodes {
		if in.Nodes[i].Address == address {
			return &in.Nodes[i]
		}
	}
	return nil
}

// bytesBehind returns a - b, or 0 if b is not behind a.
func bytesBehind(a, b lsn.LSN) uint64 {
	if a <= b {
		return 0
	}
	return uint64(a - b)
}
