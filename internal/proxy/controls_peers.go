package proxy

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/control"
	"github.com/lsnproxy/lsnproxy/internal/handover"
)

// controlState connects the proxy to package control. The peers of a process are the other members
// of its cluster, and the other process of a take-over.
type controlState struct {
	node        *control.Node
	self        string        // this proxy's member ID; empty outside a cluster
	applied     []control.Key // accessed only by applyControls
	heldPauses  atomic.Int32  // running calls of HoldWritePause
	loggedPause atomic.Int64  // version of the last write pause for which logWriters ran

	// The links to the other process of a take-over are set once the new process serves.
	toOld, toNew atomic.Pointer[controlLink]
}

// The peer names of the other process of a take-over.
const (
	oldProcess = "\x00old process"
	newProcess = "\x00new process"
)

// controlLink queues packets for the other process of a take-over.
type controlLink struct{ outbox chan []byte }

// startControlLink starts a goroutine that sends queued packets over link until done is closed or
// Close begins.
func (p *Proxy) startControlLink(link *handover.Link, done <-chan struct{}) *controlLink {
	l := &controlLink{make(chan []byte, outboxSize)}
	p.background.Go(func() {
		for {
			select {
			case packet := <-l.outbox:
				_ = link.Send(handover.Message{Kind: handover.KindControl, Body: packet}) // package control repeats lost packets
			case <-done:
				return
			case <-p.ctx.Done():
				return
			}
		}
	})
	return l
}

// send queues a packet, or drops it if l is nil or its queue is full.
func (l *controlLink) send(packet []byte) {
	if l != nil {
		select {
		case l.outbox <- packet:
		default:
		}
	}
}

// startControls starts the exchange of controls. The server and the watcher must exist.
func (p *Proxy) startControls(c config.Config) {
	if c.Cluster.Bind != "" {
		p.controls.self = c.Cluster.MemberID()
	}
	p.controls.node = control.New(control.Options{Self: p.controls.self, Send: p.sendControlPacket, Apply: p.applyControls, Handle: p.handleControlRequest})
	p.server.SetPeerClients(operator{p})
	p.background.Go(func() { p.controls.node.Run(p.ctx) })
	switch {
	case p.predecessor != nil:
		p.controls.node.Merge(p.predecessor.controls)
	case c.Cluster.Bind != "":
		p.lease.withheld.Store(true)
		p.background.Go(p.fetchControls)
	}
}

// fetchTimeout limits how long a starting proxy waits for the controls of the other proxies.
// Earlier versions never respond.
const fetchTimeout = time.Second

// fetchControls gets the controls of the other proxies, and then lets sessions use the write lease.
// Otherwise a proxy that starts during a write pause would write before it learns of the pause.
// There is no lease without a coordinator, so the wait for one delays nothing.
func (p *Proxy) fetchControls() {
	defer p.lease.withheld.Store(false)
	for sleep(p.ctx, 5*time.Millisecond) {
		n := p.lease.node.Load()
		if n == nil {
			continue
		}
		if s := n.State(); slices.ContainsFunc(s.Members, func(m election.Member) bool { return m.ID == s.Coordinator }) {
			ctx, cancel := context.WithTimeout(p.ctx, fetchTimeout)
			p.controls.node.Sync(ctx, p.livePeers())
			cancel()
			return
		}
	}
}

func (p *Proxy) sendControlPacket(to string, packet []byte) {
	if to == "" || to == oldProcess {
		p.controls.toOld.Load().send(packet)
	}
	if to == "" || to == newProcess {
		p.controls.toNew.Load().send(packet)
	}
	// After a take-over, the new process represents this proxy in the cluster.
	if n := p.lease.node.Load(); n != nil && to != oldProcess && to != newProcess && p.controls.toNew.Load() == nil {
		_ = n.Forward(to, packet) // package control repeats lost packets
	}
}

// otherMembers returns the other proxies of the cluster, including those that have stopped, and
// voters that this proxy has not seen since it started.
func (p *Proxy) otherMembers() []election.Member {
	n := p.lease.node.Load()
	if n == nil || p.controls.self == "" {
		return nil
	}
	s := n.State()
	members := slices.Clone(s.Members)
	for _, voter := range s.Voters {
		if !slices.ContainsFunc(members, func(m election.Member) bool { return m.ID == voter.ID }) {
			members = append(members, election.Member{ID: voter.ID, Health: election.Failed})
		}
	}
	return slices.DeleteFunc(members, func(m election.Member) bool { return m.ID == p.controls.self })
}

// livePeers returns the IDs of the other proxies that are running.
func (p *Proxy) livePeers() (ids []string) {
	for _, m := range p.otherMembers() {
		if m.Health == election.Alive {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// callTimeout is how long a command waits for another proxy. A proxy waits half as long for its own
// old process, so that it can still report that the old process is silent.
const callTimeout = 2 * time.Second

// callProxies runs a request on the proxies with the given IDs, which may include this one, and
// returns the responses that arrive in time.
func (p *Proxy) callProxies(ctx context.Context, ids []string, r control.Request) map[string]control.Response {
	peers := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return id == p.controls.self })
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	responses := p.controls.node.Call(callCtx, peers, r)
	if len(peers) < len(ids) {
		responses[p.controls.self] = p.handleControlRequest(ctx, r)
	}
	return responses
}

// outcomeOf describes a proxy's response, or its absence.
func (p *Proxy) outcomeOf(id string, responses map[string]control.Response) admin.Outcome {
	o := admin.Outcome{Proxy: id, Result: admin.NotApplied}
	if id == "" {
		o.Proxy = "this proxy"
	}
	switch r, responded := responses[id]; {
	case responded && r.Error == "":
		o.Result = admin.Applied
	case responded:
		o.Detail = r.Error
	case !slices.Contains(p.livePeers(), id):
		o.Result, o.Detail = admin.Unreachable, "it is not running or is cut off; it receives lasting controls when it is back"
	case p.controls.node.IsListening(id):
		o.Detail = "no response in time"
	default:
		o.Detail = "no response; it may run an older version without this command"
	}
	return o
}

// handleControlRequest runs a request in this process, and also in the old process of a take-over
// while that still has clients.
func (p *Proxy) handleControlRequest(ctx context.Context, r control.Request) (response control.Response) {
	switch {
	case r.Action == control.SignalClient: // the ID is from SHOW CLIENTS, which lists only this process
		return control.Response{Found: p.signalLocalClient(r.Client, r.Terminate)}
	case r.Action == control.Confirm && r.Entry != nil:
		response = p.confirmControl(*r.Entry)
	case r.Action == control.FindPID:
		if owner, ok := p.server.FindPID(r.PID); ok {
			return control.Response{Owners: []control.Owner{control.Owner(owner)}}
		}
	case r.Action == control.SignalPID:
		p.server.SignalPID(r.PID, r.Role, r.Terminate)
	default:
		return control.Response{Error: "this version does not support the command"}
	}
	if response.Error != "" || !p.predecessor.isServing() {
		return response
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout/2)
	defer cancel()
	old, responded := p.controls.node.Call(ctx, []string{oldProcess}, r)[oldProcess]
	if !responded && p.predecessor.isServing() {
		old.Error = "the old process of a take-over still has clients and did not respond"
	}
	old.Writers += response.Writers
	return old
}
