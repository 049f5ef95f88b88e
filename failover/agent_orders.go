package failover

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// buildAgentResponse returns the coordinator's response to the agent of n, without a lease.
// writableSince is when the agent first reported that its server leads request.Timeline.
func (in *Input) buildAgentResponse(n *Node, request agentproto.Request, writableSince topology.Instant) agentproto.Response {
	if in.Mode != Promote {
		return agentproto.Response{Coordinator: true, Timeout: in.Timeout}
	}
	if in.mayBeUnlistedLeader(n) { // it must not be told to follow itself
		undecided := *in
		undecided.Decree.Leader, undecided.Decree.Change = "", nil
		in = &undecided
	}
	d, c := &in.Decree, in.Decree.Change
	timeline := request.Timeline
	if request.System != 0 && request.System != in.systemID() { // the timelines of two clusters cannot be compared
		timeline = 0
	}
	if request.CannotFence && c != nil && c.Phase == Promotion { // it may see a copy, whose lease would delay the promotion
		timeline = 0
	}
	shuttingDown := c != nil && c.Phase == Fence && c.ShutDownAt != 0
	response := agentproto.Response{
		Coordinator: true, Promote: true, Timeout: in.Timeout, Maintenance: in.Maintenance,
		Epoch: d.Epoch, Timeline: d.Timeline, Fence: in.explainAgentFence(n, timeline, writableSince), Dead: n.Dead,
		ShutDown: shuttingDown && in.isServerAt(n, c.Old), Restored: in.isRestoredOldLeader(n),
	}
	for i := range in.Nodes {
		if o := &in.Nodes[i]; o != n && o.needsProof() {
			response.Others = append(response.Others, o.Address)
		}
	}
	switch {
	case d.Leader == "":
		// The promotion waits for the target's agent, so a switchover tells it during the shutdown.
		response.Bystander = c != nil && c.Old != "" && !in.isServerAt(n, c.Old) && !in.isServerAt(n, c.Target) && !(shuttingDown && in.isServerAt(n, c.Want))
		response.TargetLost = c != nil && c.Phase == Promotion && in.isTargetLost(in.nodeAt(c.Target))
		response.Losses = in.listLossesForAgent() // the agent may start a server that has missed an earlier change
		if in.mayResumeDuringFailover(n, request) {
			response.Resume = in.findRequiredWALOfOldLeader(n)
		} else if in.mayResumeWithoutRecord(n, request) {
			response.Resume = in.withStoredLeader().findRequiredWAL(n)
		}
	case in.isServerAt(n, d.Leader):
		if request.Resume == d.Timeline && response.Fence == "" && !in.isResumeBlockedByRival() {
			response.Resume = in.findRequiredWAL(n)
		}
	default:
		response.OtherLeader, response.Rejoin, response.Recording = d.Leader, in.explainAgentRejoin(n), c != nil
		response.Following = n.isReachable() && n.Streaming && n.Timeline == d.Timeline && !in.needsRejoin(n)
		response.Losses, response.WasAhead = in.listLossesForAgent(), n.WasAhead
	}
	return response
}

// isStuckAsFollower reports whether n answers no health check until it leads, or gets WAL from a leader.
func isStuckAsFollower(n *Node, request agentproto.Request) bool {
	return request.IsStuck() && !n.isReachable()
}

// mayResumeWithoutRecord reports whether a single proxy lets the stored leader start as the leader, although it cannot
// record that server before it responds. See planResumeStoredLeader.
func (in *Input) mayResumeWithoutRecord(n *Node, request agentproto.Request) bool {
	switch timeline := in.storedTimeline(); {
	case in.Decree.Epoch != 0 || timeline == 0 || request.Resume != timeline || !isStuckAsFollower(n, request):
		return false
	case n.Address != in.Stored.Leader || n.Dead:
		return false
	}
	leads := func(o Node) bool { return in.inCluster(&o) && !o.Follower && !o.Dead }
	return !slices.ContainsFunc(in.Nodes, leads) && in.withStoredLeader().explainOutdatedRecord() == ""
}

// mayResumeDuringFailover reports whether a former leader that is stuck as a follower may start as the leader again. Its
// followers are often stuck too, so that no server can be promoted. A promotion would wait for its lease.
func (in *Input) mayResumeDuringFailover(n *Node, request agentproto.Request) bool {
	c := in.Decree.Change
	switch {
	case !isStuckAsFollower(n, request) || c == nil || !in.isServerAt(n, c.Old) || request.Resume != c.Timeline:
		return false
	case c.Phase != Fence || c.Adopt != "" || in.findBlockingRival() != nil:
		return false
	}
	return in.explainAgentFence(n, c.Timeline, in.Now) == ""
}

// findRequiredWAL returns how much WAL the recorded leader must still have in order to start as the
// leader again. With less, it would write other WAL at LSNs that its followers or clients know. The
// result is 0 if that amount is unknown.
func (in *Input) findRequiredWAL(leader *Node) (end lsn.LSN) {
	end = max(in.newLeaderChange(Failover, "").End, leader.wroteOn(in.Decree.Timeline))
	watched := end != 0
	for i := range in.Nodes {
		n := &in.Nodes[i]
		switch {
		case n == leader || n.Dead || n.WasAhead && watched:
		case !watched && (!n.isReachable() || n.Unread):
			return 0
		case in.inCluster(n) && n.Follower && n.Timeline == in.Decree.Timeline && !in.hasConflictingHistory(n):
			end = max(end, n.Received)
		}
	}
	return end
}

// findRequiredWALOfOldLeader is findRequiredWAL for a leader that a failover is about to replace.
func (in *Input) findRequiredWALOfOldLeader(old *Node) lsn.LSN {
	c := in.Decree.Change
	if c.End != 0 {
		return max(in.oldLeaderFlushLSN(), old.wroteOn(c.Timeline))
	}
	before := *in // the proxies have restarted, so only the followers know
	before.Decree.Leader, before.Decree.Change = c.Old, nil
	if before.explainOutdatedRecord() != "" {
		return 0
	}
	return before.findRequiredWAL(old)
}

// wroteOn returns the highest LSN that this proxy has seen n write on the timeline, or 0.
func (n *Node) wroteOn(timeline uint32) lsn.LSN {
	if n.Timeline != timeline {
		return 0
	}
	return n.Wrote
}

// recordedLoss is the part of a history entry that says which WAL the leader change gave up.
type recordedLoss struct {
	From       uint32  `json:"from"`
	Branch     lsn.LSN `json:"branch"`
	Expected   lsn.LSN `json:"expected,omitempty"`
	Bytes      uint64  `json:"bytes"`
	PromotedAt int64   `json:"promoted_at"` // in Unix milliseconds
}

// maxRecordedLosses is how many leader changes a server can miss and still be rewound by its agent.
const maxRecordedLosses = 32

// listRecordedLosses returns the latest leader changes that began a timeline, oldest first.
func (in *Input) listRecordedLosses() (all []recordedLoss) {
	if in.storedTimeline() != 0 {
		all = slices.Clone(in.Stored.Losses)
	}
	for _, f := range in.History {
		if f.Timeline == f.From {
			continue
		}
		loss := recordedLoss{f.From, f.Branch, f.Expected, f.LostAtMost - f.Unforeseen, f.PromotedAt.UnixMilli()}
		all = append(slices.DeleteFunc(all, func(o recordedLoss) bool { return o.From == loss.From && o.Branch == loss.Branch }), loss)
	}
	return all[max(0, len(all)-maxRecordedLosses):]
}

// listLossesForAgent returns the WAL that an agent may discard. A failover cannot see the end of the
// former leader's WAL, so it gives up as much beyond the known end as it may lose at all. With
// synchronous replication any amount counts as unconfirmed. The current setting applies to earlier changes too.
func (in *Input) listLossesForAgent() (all []agentproto.Loss) {
	for _, l := range in.listRecordedLosses() {
		loss := agentproto.Loss{
			Timeline: l.From, Branch: l.Branch, Expected: l.Expected, Bytes: l.Bytes + min(in.MaxLost, ^l.Bytes),
			Age: time.Duration(in.Wall-l.PromotedAt) * time.Millisecond,
		}
		if in.Sync {
			loss.Bytes = ^uint64(0)
		}
		all = append(all, loss)
	}
	return all
}
