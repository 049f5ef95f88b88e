package failover

import (
	"fmt"
	"maps"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// agentRegistry holds the agents' records and leases. It is safe for concurrent use.
//
// Leases are granted under mu, and only if input has the current decree. The main goroutine replaces
// input and reads the leases in one critical section. So no lease that contradicts a plan is granted
// after the plan has read the leases.
type agentRegistry struct {
	mu       sync.Mutex
	started  topology.Instant
	records  map[string]agentRecord // by node address
	received map[string]receivedLSN // by node address
	input    *Input                 // the latest input of the plan; nil before the first
	decree   election.Decree        // the decree in input
	chosenAt topology.Instant       // when this proxy learned of the current target

	archived          string // see agentproto.Response.Archived
	archivedUnchecked bool
}

// receivedLSN is a node's receive LSN and a time by which the node had received it. Node.Still is
// the start of a health check, which may be earlier than that.
//
// A delayed follower need not receive WAL for a proof; it is enough that it is not detached. So its
// time is also no earlier than when it was first seen detached.
type receivedLSN struct {
	lsn                lsn.LSN
	attachedAndDelayed bool
	at                 topology.Instant
}

// updateInput adds what is known about the agents to the plan's input, and keeps the input for
// answering them. The caller must not modify the input afterwards.
func (a *agentRegistry) updateInput(in *Input, decree election.Decree) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := topology.Now()
	if a.input == nil {
		a.started, a.records, a.received = now, map[string]agentRecord{}, map[string]receivedLSN{}
	}
	maps.DeleteFunc(a.received, func(address string, _ receivedLSN) bool { return in.nodeAt(address) == nil })
	maps.DeleteFunc(a.records, func(address string, r agentRecord) bool {
		return in.nodeAt(address) == nil && now > max(r.leaseUntil, r.serverLeaseUntil)
	})
	for i := range in.Nodes {
		n := &in.Nodes[i]
		current := receivedLSN{n.Received, n.Delayed && !n.Quieted && n.Refused[StopReceiver] == "", now}
		if last, known := a.received[n.Address]; !known || last.lsn != n.Received || last.attachedAndDelayed || current.attachedAndDelayed {
			a.received[n.Address] = current
		}
		r := a.records[n.Address]
		if n.Led > r.resumedAt && r.resumedAt != 0 {
			r.resumedAt = 0
			a.records[n.Address] = r
		}
		r.describeAgent(n, now, in.Timeout)
	}
	a.updateArchived(in, now)
	if c := in.Decree.Change; c != nil && c.Phase == Promotion {
		if r := a.records[c.Old]; !in.Fenced { // another coordinator may have granted a lease since the confirmation
			r.fencedEpoch = 0
			a.records[c.Old] = r
		}
		in.OldLeaderLease = in.oldLeaderLeaseExpiry(a.records[c.Old], a.started, func(address string) topology.Instant { return a.received[address].at })
		for address, r := range a.records {
			// An earlier target that was declared dead may have a lease too.
			if address != c.Old && address != c.Target && !in.isFollowerSinceChange(in.nodeAt(address)) {
				in.OldLeaderLease = max(in.OldLeaderLease, r.leaseUntil, r.serverLeaseUntil)
			}
		}
		if a.input == nil || a.input.Decree.Change == nil || a.input.Decree.Change.Target != c.Target {
			a.chosenAt = now
		}
		r := a.records[c.Target]
		in.TargetUninformed = r.latest.Unchosen && now.Since(min(r.heardAt, a.chosenAt)) < agentproto.LeasePace(in.Timeout)/3
	}
	a.input, a.decree = in, decree
}

// describeAgents sets the fields of the nodes that describe their agents.
func (a *agentRegistry) describeAgents(nodes []Node, timeout time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i := range nodes {
		r := a.records[nodes[i].Address]
		r.describeAgent(&nodes[i], topology.Now(), timeout)
	}
}

// maxAgentProblem limits the length of the text that an agent adds to the status.
const maxAgentProblem = 500

// AnswerAgent records a request from "lsnproxy agent" and returns the response. On the coordinator,
// the response may grant a lease.
func (r *Runner) AnswerAgent(request agentproto.Request) (agentproto.Response, error) {
	a := &r.agents
	a.mu.Lock()
	defer a.mu.Unlock()
	in := a.input
	if in == nil {
		return agentproto.Response{}, nil
	}
	n := r.findAgentNode(in, request.Node)
	if n == nil {
		return agentproto.Response{}, fmt.Errorf("agent.node %q is not one of this proxy's nodes", request.Node)
	}
	record := a.records[n.Address]
	if system := in.Decree.System; system != 0 && request.System != 0 && request.System != system {
		record.foreignAt = topology.Now()
		a.records[n.Address] = record
		return agentproto.Response{}, fmt.Errorf("the data directory has system identifier %d, but the cluster has %d", request.System, system)
	}
	if record.recordRequest(request, topology.Now(), in.Timeout) {
		r.wakeMainLoop()
	}
	response := r.decideAgentResponse(n, request, record.writableSince)
	if response.Lease > 0 {
		record.leaseUntil = max(record.leaseUntil, topology.Now()+topology.Instant(response.Lease))
		record.leaseSequence, record.fencedEpoch = max(record.leaseSequence, request.Sequence), 0
	}
	record.recordStopOrder(request, response, topology.Now())
	if response.Resume != 0 && record.resumedAt == 0 {
		record.resumedAt = topology.Now()
		record.lastResumed = record.resumedAt
		r.wakeMainLoop()
	}
	a.records[n.Address] = record
	return response, nil
}

// recordRequest stores a request, and reports whether the plan may be waiting for its content. A
// request that was delayed or replayed does not replace a newer one.
func (r *agentRecord) recordRequest(request agentproto.Request, now topology.Instant, timeout time.Duration) (awaited bool) {
	if request.FencedEpoch != 0 && request.FencedEpoch != r.fencedEpoch && request.Sequence > r.leaseSequence {
		r.fencedEpoch, awaited = request.FencedEpoch, true
	}
	if request.Sequence < r.latest.Sequence && now.Since(r.heardAt) < timeout { // after that, the agent's clock may have been set back
		return awaited
	}
	if request.Timeline != r.latest.Timeline {
		r.writableSince = now
	}
	if request.Timeline != 0 && !request.CannotFence { // an agent that cannot fence may see a copy
		r.led = leadership{request.Timeline, now}
	}
	awaited = awaited || request.ShutDownLSN != r.latest.ShutDownLSN || request.Unchosen != r.latest.Unchosen
	request.Problem = strings.ToValidUTF8(request.Problem[:min(len(request.Problem), maxAgentProblem)], "")
	if request.Resume != 0 && request.IsStuck() {
		r.stuckAt = now
	}
	if !request.AwaitsWAL {
		r.awaitsWAL = 0
	} else if r.awaitsWAL == 0 {
		r.awaitsWAL = now
	}
	r.heardAt, r.latest = now, request
	if request.Demoted {
		r.demotedAt = now
	}
	return awaited
}

// recordStopOrder notes a response after which the agent stops a server that accepts writes.
func (r *agentRecord) recordStopOrder(request agentproto.Request, response agentproto.Response, now topology.Instant) {
	if request.Timeline != 0 && !request.CannotFence && response.Fence != "" && response.OtherLeader != "" {
		r.stopOrderedAt = now
	}
}

// decideAgentResponse returns this proxy's response to the agent of n, with a lease if the server may
// lead. The caller holds r.agents.mu, and records the lease before it releases the lock.
func (r *Runner) decideAgentResponse(n *Node, request agentproto.Request, writableSince topology.Instant) (response agentproto.Response) {
	state, in := r.decider.State(), r.agents.input
	confirmed := time.Until(state.ConfirmedUntil)
	if !state.Coordinates || confirmed <= 0 || !state.Decree.Equal(r.agents.decree) {
		return response
	}
	response = in.buildAgentResponse(n, request, writableSince)
	if response.Promote && response.Fence == "" && (request.Timeline != 0 || response.Resume != 0) {
		response.Lease = min(in.Timeout, confirmed)
	}
	r.agents.describeArchiving(&response, in.Timeout)
	return response
}

// RecordRefusedAgent records that an agent's request for the node came without the right token, so
// that the status can say so.
func (r *Runner) RecordRefusedAgent(node string) {
	a := &r.agents
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.input == nil {
		return
	}
	if n := r.findAgentNode(a.input, node); n != nil {
		record := a.records[n.Address]
		record.refusedAt = topology.Now()
		a.records[n.Address] = record
	}
}

// ListLosses returns the WAL that recorded leader changes have given up. It completes the response of
// a coordinator of an older release.
func (r *Runner) ListLosses() []agentproto.Loss {
	if in := r.agents.latestInput(); in != nil {
		return in.listLossesForAgent()
	}
	return nil
}

// latestInput returns the latest input of the plan, or nil. The caller must not modify it.
func (a *agentRegistry) latestInput() *Input {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.input
}

// isResuming reports whether the node's agent has just been told to start it as the leader again.
func (a *agentRegistry) isResuming(address string, timeout time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	at := a.records[address].resumedAt
	return at != 0 && topology.Now().Since(at) < timeout
}

// seesLeaderRunning reports whether address is the recorded leader's, and its agent has just reported that
// the server runs as a primary.
func (a *agentRegistry) seesLeaderRunning(address string, now topology.Instant) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.records[address]
	return a.input != nil && a.input.Decree.Leader == address && r.latest.Timeline != 0 && !r.latest.CannotFence &&
		now.Since(r.heardAt) < a.input.Timeout/3
}

// findAgentNode returns the node with the given address, or nil. The plan has one node for a server
// with several addresses, and that may not be the address which the agent uses.
func (r *Runner) findAgentNode(in *Input, address string) *Node {
	for _, p := range r.allProbes() {
		name, host, port, _ := servers.SplitAddress(p.address) // an invalid address matches nothing
		if p.address != address && net.JoinHostPort(name, port) != address && net.JoinHostPort(host, port) != address {
			continue
		}
		if n := in.nodeAt(p.address); n != nil {
			return n
		}
		alias := p.snapshot()
		for i := range in.Nodes {
			if in.Nodes[i].isSameServer(&alias) {
				return &in.Nodes[i]
			}
		}
	}
	return nil
}
