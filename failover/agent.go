package failover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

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
}

// receivedLSN is a node's receive LSN and a time by which the node had received it. Node.Still is
// the start of a health check, which may be earlier than that.
type receivedLSN struct {
	lsn lsn.LSN
	at  topology.Instant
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
	maps.DeleteFunc(a.records, func(address string, r agentRecord) bool { return in.nodeAt(address) == nil && now > r.leaseUntil })
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if last, known := a.received[n.Address]; !known || last.lsn != n.Received {
			a.received[n.Address] = receivedLSN{n.Received, now}
		}
		if r := a.records[n.Address]; r.heardAt != 0 && now.Since(r.heardAt) < in.Timeout {
			n.Agent, n.AgentProblem = true, r.problem
		}
	}
	if c := in.Decree.Change; c != nil && c.Phase == Promotion {
		if r := a.records[c.Old]; !in.Fenced { // another coordinator may have granted a lease since the confirmation
			r.fencedEpoch = 0
			a.records[c.Old] = r
		}
		in.OldLeaderLease = in.oldLeaderLeaseExpiry(a.records[c.Old], a.started, func(address string) topology.Instant { return a.received[address].at })
		for address, r := range a.records {
			if address != c.Old && address != c.Target { // an earlier target that was declared dead may have a lease too
				in.OldLeaderLease = max(in.OldLeaderLease, r.leaseUntil)
			}
		}
	}
	a.input, a.decree = in, decree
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
	if system := in.Decree.System; system != 0 && request.System != 0 && request.System != system {
		return agentproto.Response{}, fmt.Errorf("the data directory has system identifier %d, but the cluster has %d", request.System, system)
	}
	record := a.records[n.Address]
	record.heardAt, record.problem = topology.Now(), request.Problem[:min(len(request.Problem), maxAgentProblem)]
	record.guarded = request.Guarded
	if request.FencedEpoch != 0 && request.FencedEpoch != record.fencedEpoch && request.Sequence > record.leaseSequence {
		record.fencedEpoch = request.FencedEpoch
		select {
		case r.wake <- struct{}{}:
		default:
		}
	}
	var response agentproto.Response
	state := r.decider.State()
	if confirmed := time.Until(state.ConfirmedUntil); state.Coordinates && confirmed > 0 && state.Decree.Equal(a.decree) {
		response = in.buildAgentResponse(n, request.Timeline)
		if response.Promote && response.Fence == "" && request.Timeline != 0 {
			response.Lease = min(in.Timeout, confirmed)
			record.leaseUntil = max(record.leaseUntil, topology.Now()+topology.Instant(response.Lease))
			record.leaseSequence, record.fencedEpoch = max(record.leaseSequence, request.Sequence), 0
		}
	}
	a.records[n.Address] = record
	return response, nil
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

// buildAgentResponse returns the coordinator's response to the agent of n, without a lease.
func (in *Input) buildAgentResponse(n *Node, timeline uint32) agentproto.Response {
	if in.Mode != Promote {
		return agentproto.Response{Coordinator: true, Timeout: in.Timeout}
	}
	d := &in.Decree
	response := agentproto.Response{
		Coordinator: true, Promote: true, Timeout: in.Timeout, Maintenance: in.Maintenance,
		Epoch: d.Epoch, Timeline: d.Timeline, Fence: in.explainAgentFence(n, timeline), Dead: n.Dead,
	}
	for i := range in.Nodes {
		if o := &in.Nodes[i]; o != n && !o.Dead {
			response.Others = append(response.Others, o.Address)
		}
	}
	if d.Leader != "" && !in.isServerAt(n, d.Leader) {
		response.OtherLeader, response.Rejoin = d.Leader, in.explainAgentRejoin(n)
		response.Following = n.isReachable() && n.Streaming && n.Timeline == d.Timeline
	}
	return response
}

// AwaitLeaderRestartable waits until the leader's agent, if there is one, has noticed a maintenance
// window, so that the leader can be restarted as the leader.
func (r *Runner) AwaitLeaderRestartable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
	defer cancel()
	ticker := time.NewTicker(fastInterval)
	defer ticker.Stop()
	for r.agents.isLeaderGuarded() {
		if !waitForTick(ctx, ticker) {
			return errors.New("the maintenance window is open, but the leader's agent has not confirmed it: the leader would restart as a follower")
		}
	}
	return nil
}

func (a *agentRegistry) isLeaderGuarded() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.input == nil {
		return false
	}
	leader := a.input.nodeAt(a.input.Decree.Leader)
	return leader != nil && leader.Agent && a.records[leader.Address].guarded
}

// detectAgentSession records whether an agent has a session on the server. It finds an agent that
// cannot reach this proxy, and keeps its server writable by proof instead.
func (a *agentRegistry) detectAgentSession(ctx context.Context, conn *pgx.Conn, address string) error {
	var found bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = $1)", agentproto.ApplicationName).Scan(&found)
	if found {
		a.mu.Lock()
		defer a.mu.Unlock()
		record := a.records[address]
		record.onServer = true
		a.records[address] = record
	}
	return err
}
