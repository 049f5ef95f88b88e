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

// controlState holds the state for exchanging operator restrictions, such as a write pause, with
// peer processes. The peers are the other proxies of the cluster and, during a take-over, the old
// or the new process.
type controlState struct {
	node *control.Node
	self string // this proxy's ID in its cluster; empty outside a cluster
	// the restrictions that are enforced now; accessed only by applyOperatorRestrictions
	applied     []control.Key
	heldPauses  atomic.Int32 // number of write pauses that open HTTP requests are holding
	loggedPause atomic.Int64 // version of the last write pause for which the blocking clients were logged

	// toOld and toNew are the send queues to the old and the new process of a take-over. They are
	// nil until the new process serves clients.
	toOld, toNew atomic.Pointer[controlLink]
}

// The names under which the old and the new process of a take-over are addressed, in place of a
// proxy ID.
const (
	oldProcess = "\x00old process"
	newProcess = "\x00new process"
)

// controlLink queues packets for the other process of a take-over.
type controlLink struct{ outbox chan []byte }

// startControlPacketSender starts a goroutine that sends queued packets to the other process of a
// take-over, until the done channel is closed or the proxy closes.
func (p *Proxy) startControlPacketSender(link *handover.Link, done <-chan struct{}) *controlLink {
	l := &controlLink{make(chan []byte, outboxSize)}
	p.background.Go(func() {
		for {
			select {
			case packet := <-l.outbox:
				_ = link.Send(handover.Message{Kind: handover.KindControl, Body: packet}) // ignore the error: package control resends lost packets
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

// startRestrictionSync starts exchanging operator restrictions, such as a write pause, with other proxies.
// p.server and p.watcher must already be set.
func (p *Proxy) startRestrictionSync(c config.Config) {
	if c.Cluster.Bind != "" {
		p.controls.self = c.Cluster.MemberID()
	}
	p.controls.node = control.New(control.Options{Self: p.controls.self, Send: p.sendControlPacket, Apply: p.applyOperatorRestrictions, Handle: p.handleControlRequest})
	p.server.SetPeerClients(clusterCommandRunner{p})
	p.background.Go(func() { p.controls.node.Run(p.ctx) })
	switch {
	case p.predecessor != nil:
		p.controls.node.Merge(p.predecessor.controls)
	case c.Cluster.Bind != "":
		p.lease.withheld.Store(true)
		p.background.Go(p.fetchRestrictionsFromPeers)
	}
}

// fetchTimeout limits how long a starting proxy waits for the other proxies to send the operator
// restrictions that are in force. Older lsnproxy versions never respond.
const fetchTimeout = time.Second

// fetchRestrictionsFromPeers gets the operator restrictions from the other proxies, and only then lets sessions
// write. Otherwise a proxy that starts during a write pause would write before it learns of the
// pause. It first waits until a coordinator is elected, which costs nothing because no proxy can
// get a write lease before that.
func (p *Proxy) fetchRestrictionsFromPeers() {
	defer p.lease.withheld.Store(false)
	for sleep(p.ctx, 5*time.Millisecond) {
		n := p.lease.node.Load()
		if n == nil {
			continue
		}
		if s := n.State(); slices.ContainsFunc(s.Members, func(m election.Member) bool { return m.ID == s.Coordinator }) {
			ctx, cancel := context.WithTimeout(p.ctx, fetchTimeout)
			p.controls.node.Sync(ctx, p.runningPeerIDs())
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
		_ = n.Forward(to, packet) // ignore the error: package control resends lost packets
	}
}

// listOtherProxies returns the other proxies of the cluster, including those that have stopped, and
// voters that this proxy has not seen since it started.
func (p *Proxy) listOtherProxies() []election.Member {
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

// runningPeerIDs returns the IDs of the other proxies that are running.
func (p *Proxy) runningPeerIDs() (ids []string) {
	for _, m := range p.listOtherProxies() {
		if m.Health == election.Alive {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// callTimeout is how long a command waits for another proxy's response. During a take-over, that
// proxy waits half as long for its old process, so that it still has time to report that the old
// process did not respond.
const callTimeout = 2 * time.Second

// sendRequestToProxies runs a request on the proxies with the given IDs, which may include this one, and
// returns the responses that arrive in time.
func (p *Proxy) sendRequestToProxies(ctx context.Context, ids []string, r control.Request) map[string]control.Response {
	peers := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return id == p.controls.self })
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	responses := p.controls.node.Call(callCtx, peers, r)
	if len(peers) < len(ids) {
		responses[p.controls.self] = p.handleControlRequest(ctx, r)
	}
	return responses
}

// commandOutcomeForProxy returns the result of a command on the proxy with the given ID, based on that proxy's
// response or the lack of one.
func (p *Proxy) commandOutcomeForProxy(id string, responses map[string]control.Response) admin.Outcome {
	o := admin.Outcome{Proxy: id, Result: admin.NotApplied}
	if id == "" {
		o.Proxy = "this proxy"
	}
	switch r, responded := responses[id]; {
	case responded && r.Error == "":
		o.Result = admin.Applied
	case responded:
		o.Detail = r.Error
	case !slices.Contains(p.runningPeerIDs(), id):
		o.Result, o.Detail = admin.Unreachable, "it is not running or is cut off; it receives lasting controls when it is back"
	case p.controls.node.HasRecentlyHeardFrom(id):
		o.Detail = "no response in time"
	default:
		o.Detail = "no response; it may run an older version without this command"
	}
	return o
}

// handleControlRequest runs an operator's request, such as confirming a write pause or canceling a
// statement, in this process. It also runs the request in the old process of a take-over while that
// process still has clients.
func (p *Proxy) handleControlRequest(ctx context.Context, r control.Request) (response control.Response) {
	switch {
	// not forwarded to the old process: the client ID comes from SHOW CLIENTS, which lists only the
	// clients of this process
	case r.Action == control.SignalClient:
		return control.Response{Found: p.signalLocalClient(r.Client, r.Terminate)}
	case r.Action == control.Confirm && r.Entry != nil:
		response = p.confirmRestrictionApplied(*r.Entry)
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
