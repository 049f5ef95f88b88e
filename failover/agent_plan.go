package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/topology"
)

// An agent lets its server accept writes only under a lease. It gets one from the coordinator, or
// by proving that all other nodes that are not dead still receive the server's WAL. A follower is
// promoted only after the former leader's agent has confirmed the fence, or both kinds of lease have
// expired.

// explainAgentFence returns why the server at n must not accept writes, or "" if it may. The
// timeline is the one on which the server accepts writes, or 0 if it does not, and since is when that
// became known.
func (in *Input) explainAgentFence(n *Node, timeline uint32, since topology.Instant) string {
	d, c := &in.Decree, in.Decree.Change
	switch {
	case n.Dead:
		return "the server was declared dead"
	case d.Leader != "" && in.isServerAt(n, d.Leader):
		return ""
	case d.Leader == "" && c != nil && c.Phase == Promotion:
		if in.isServerAt(n, c.Target) || in.isServerAt(n, c.Old) && in.hasTargetRefusedPromotion() || timeline > d.Timeline && in.mayRivalReplaceTarget() {
			return ""
		}
		return c.Target + " is about to be promoted"
	case in.isRestoredOldLeader(n) && timeline == c.Timeline:
		return "the server was restored, and its new WAL would replace that of a follower that connects to it"
	case d.Leader != "" && (timeline <= d.Timeline || in.hasLeaderAnsweredSince(since)):
		return fmt.Sprintf("%s is the leader on timeline %d", d.Leader, d.Timeline)
	case timeline == 0 || d.Leader != "":
		// Someone else has promoted the server, and the leader may have failed. The plan decides.
	case timeline < in.newestRecordedTimeline():
		return fmt.Sprintf("the server is on timeline %d, but the cluster is on timeline %d", timeline, in.newestRecordedTimeline())
	case c == nil && in.storedTimeline() == 0 && !in.hasStreamingFollowerOn(timeline) && !in.isOlderChoice(n) &&
		slices.ContainsFunc(in.Nodes, func(o Node) bool { return in.inCluster(&o) && !o.Dead && o.Timeline > timeline }):
		return fmt.Sprintf("another server is on a timeline after %d", timeline)
	}
	return ""
}

// needsProof reports whether an agent's proof must include the node. Its priority does not matter, because
// an agent that is cut off would not learn of a new one.
func (n *Node) needsProof() bool { return !n.Dead }

// isServerAt reports whether n is the server at the given address, perhaps under another one.
func (in *Input) isServerAt(n *Node, address string) bool {
	o := in.nodeAt(address)
	return n.Address == address || o != nil && n.Seen != 0 && n.isSameServer(o)
}

// hasTargetRefusedPromotion reports whether the chosen follower is known not to be promoted, so that
// the former leader may be restored.
func (in *Input) hasTargetRefusedPromotion() bool {
	n := in.nodeAt(in.Decree.Change.Target)
	return n != nil && n.isReachable() && n.Follower && n.Refused[PromoteNode] != "" && !in.mayHaveAcceptedPromotion(n)
}

// stalledFollowerTimeouts is how many times Timeout a follower of the current timeline may make no
// progress before its agent rejoins it. A WAL receiver retries every five seconds by default.
const stalledFollowerTimeouts = 5

// slowRestoreTimeouts is how many times Timeout a follower may also spend in restore_command. It runs that
// several times before it streams, and after a restart for every segment since its last restartpoint.
const slowRestoreTimeouts = 30

// explainAgentRejoin returns why the agent must rejoin the running server at n, or "" if the server
// follows the leader or can be repointed.
func (in *Input) explainAgentRejoin(n *Node) string {
	if in.certainlyNeedsRejoin(n) || n.isReachable() && n.Timeline > in.Decree.Timeline && in.Now.Since(n.Calm) > in.Timeout && in.hasLeaderAnsweredSince(n.Calm) {
		return fmt.Sprintf("the server has WAL of timeline %d that the leader lacks", n.Timeline)
	}
	if n.insideRecord && n.isReachable() { // its WAL receiver may count as streaming
		return "the server " + splitRecordProblem
	}
	// A leader that has refused this proxy's login may have been restored, and must not be copied over its followers.
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil || !in.hasLeaderAnsweredSince(leader.Recovered+topology.Instant(in.Timeout/3)) {
		return ""
	}
	limit := stalledFollowerTimeouts * in.Timeout
	if n.isAwaitingWAL() && in.Now.Since(max(n.awaitsWAL, leader.Recovered, in.Since)) >= limit {
		return "the server " + awaitsWALProblem
	}
	if !n.isReachable() || !n.Follower || n.Streaming || n.isReplayHeldOnPurpose() || n.Conflicted && !in.areCommitsWaitingFor(n) || n.Upstream != in.Decree.Leader {
		return ""
	}
	if n.Timeline < in.Decree.Timeline {
		limit = 2 * in.Timeout // it may have diverged from a timeline before the latest
	}
	limit += min(n.restoreTime, slowRestoreTimeouts*in.Timeout)
	if in.lacksOnlyItsSlot(n) && in.Now.Since(max(n.Began, n.Alone, in.Since)) >= limit {
		return "the leader lacks the server's replication slot, or has invalidated it"
	}
	if stalled := in.Now.Since(max(n.lastProgress(), in.Since)); stalled >= limit {
		return fmt.Sprintf("the server has not streamed from the leader for %v", stalled.Round(time.Second))
	}
	return ""
}

// leadership says that a server was leading a timeline at some time.
type leadership struct {
	timeline uint32
	at       topology.Instant
}

// agentRecord is what this proxy knows about the agent of one node.
type agentRecord struct {
	heardAt topology.Instant   // when the agent's latest request arrived; 0 if none has
	latest  agentproto.Request // that request

	refusedAt     topology.Instant // when a request for the node last came with a wrong token
	foreignAt     topology.Instant // when one last came from a data directory of another cluster
	seenOnServer  topology.Instant // when a session of the agent was last seen on the server
	writableSince topology.Instant // when the agent first reported latest.Timeline
	resumedAt     topology.Instant // see Node.Resumed
	lastResumed   topology.Instant // see Node.lastResumed
	led           leadership       // see Node.agentLed
	stopOrderedAt topology.Instant // see Node.stopOrderedAt
	demotedAt     topology.Instant // when a request last had Demoted set
	awaitsWAL     topology.Instant // see Node.awaitsWAL
	stuckAt       topology.Instant // see Node.stuckAt

	leaseUntil    topology.Instant // expiry of the latest lease that this proxy granted
	leaseSequence int64            // the highest request number to which a lease was granted
	fencedEpoch   uint64           // the epoch in which the agent confirmed the fence after that lease
	// serverLeaseUntil is the expiry of the latest lease that was granted on the server. No request is
	// known to be later than that lease, so a confirmed fence does not end it.
	serverLeaseUntil topology.Instant
}

// describeAgent sets the fields of n that describe its agent.
func (r *agentRecord) describeAgent(n *Node, now topology.Instant, timeout time.Duration) {
	recent := func(at topology.Instant) bool { return at != 0 && now.Since(at) < timeout }
	n.Guarded, n.WasRival, n.Resumed = r.latest.Guarded, r.latest.WasRival, r.resumedAt
	n.agentLed, n.stopOrderedAt, n.lastResumed, n.stuckAt = r.led, r.stopOrderedAt, r.lastResumed, r.stuckAt
	n.demoted = r.demotedAt > n.Led // a health check can outlast the report, and an agent can fall silent
	n.ForeignWAL = r.latest.ForeignWAL && (recent(r.heardAt) || recent(r.refusedAt))
	switch {
	case recent(r.heardAt):
		n.Agent, n.AgentProblem = !r.latest.CannotFence, r.latest.Problem
		n.InRecovery, n.stuckOnLock, n.wouldResume = r.latest.InRecovery, r.latest.StuckOnLock, r.latest.Resume
		n.untouched, n.noCheckpointOn, n.awaitsWAL = r.latest.Untouched, r.latest.NoCheckpointOn, r.awaitsWAL
		n.CanShutDown, n.ShutDownLSN, n.agentHeardAt = n.Agent && r.latest.CanShutDown, r.latest.ShutDownLSN, r.heardAt
		if n.AgentProblem != "" {
			n.AgentProblem = "its agent reports: " + n.AgentProblem
		}
	case recent(r.refusedAt):
		n.AgentProblem = "its agent does not have this proxy's http_token, so it gets no orders"
	case recent(r.foreignAt):
		n.AgentProblem = "its agent's data directory belongs to another cluster, so it gets no orders; check agent.data"
	case recent(r.seenOnServer) && r.serverLeaseUntil > now:
		n.AgentProblem = "its agent runs but does not reach this proxy, so it gets no orders; check agent.proxies, agent.node and http_token"
	}
}

// oldLeaderLeaseExpiry returns until when the former leader's agent may let it accept writes. The
// arguments are that agent's record, when this proxy started, and, for each node, when this proxy
// first saw its current receive LSN.
func (in *Input) oldLeaderLeaseExpiry(agent agentRecord, started topology.Instant, receivedAt func(address string) topology.Instant) topology.Instant {
	c := in.Decree.Change
	switch {
	case c.Target == c.Old, in.isFollowerSinceChange(in.nodeAt(c.Old)):
		return 0
	case agent.fencedEpoch == in.Decree.Epoch:
		return agent.serverLeaseUntil
	case c.Trigger == Switchover && agent.heardAt == 0 && agent.seenOnServer == 0:
		return 0 // there is no agent; in a failover that is unknown, but the wait is over anyway
	}
	// A proof needs new WAL on every node that it includes, so it is older than the last WAL of any detached one.
	lastProof := receivedAt(c.Target)
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.isReachable() && n.Follower && n.Quieted && !n.Receiving && n.Seen >= in.Since && n.needsProof() {
			lastProof = min(lastProof, receivedAt(n.Address))
		}
	}
	// This proxy's previous process may have granted a lease. Leases of other coordinators expire
	// before Input.Fenced is set.
	return max(agent.leaseUntil, agent.serverLeaseUntil, started+topology.Instant(in.Timeout), lastProof+topology.Instant(agentproto.ProofLease(in.Timeout)))
}

// isFollowerSinceChange reports whether n, which may be nil, has answered as a follower during the current
// leader change. Its lease is then void, because an agent never makes a follower writable.
func (in *Input) isFollowerSinceChange(n *Node) bool {
	return n != nil && in.isNowFollower(n) && n.Seen >= in.Since
}

// findAgentConcerns returns a warning for each agent that reports a problem, and for each node
// without an agent if other nodes have one.
func findAgentConcerns(nodes []Node) (all []Concern) {
	inUse := false
	for i := range nodes {
		inUse = inUse || nodes[i].Agent
	}
	for i := range nodes {
		switch n := &nodes[i]; {
		case n.AgentProblem != "":
			all = append(all, Concern{Node: n.Address, Why: n.AgentProblem, Remedy: "read the log of lsnproxy agent on that host"})
		case inUse && !n.Agent && n.isReachable():
			all = append(all, Concern{
				Node: n.Address, Why: "no agent reports for this server, so it may not be fenced or rejoined",
				Remedy: "start lsnproxy agent on that host, with this address as agent.node, and list every proxy in agent.proxies",
			})
		}
	}
	return all
}
