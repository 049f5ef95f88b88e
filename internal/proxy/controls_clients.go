package proxy

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/control"
	"github.com/lsnproxy/lsnproxy/session"
)

// SignalClient implements admin.Operator.
func (o clusterCommandRunner) SignalClient(ctx context.Context, id string, terminate bool) ([]admin.Outcome, error) {
	p := o.p
	number, proxy, qualified := strings.Cut(id, "@")
	if !qualified {
		proxy = p.controls.self
	}
	unknown := newInvalidArgumentError("Use the id column of SHOW CLIENTS.", "client %q does not exist", id)
	client, err := strconv.ParseUint(number, 10, 64)
	if err != nil || proxy != p.controls.self && !slices.ContainsFunc(p.listOtherProxies(), func(m election.Member) bool { return m.ID == proxy }) {
		return nil, unknown
	}
	responses := p.sendRequestToProxies(ctx, []string{proxy}, control.Request{Action: control.SignalClient, Client: client, Terminate: terminate})
	outcome := p.commandOutcomeForProxy(proxy, responses)
	switch {
	case outcome.Result != admin.Applied:
		return nil, fmt.Errorf("proxy %s did not confirm the command: %s", proxy, outcome.Detail)
	case !responses[proxy].Found:
		return nil, unknown
	}
	return []admin.Outcome{outcome}, nil
}

// signalLocalClient cancels the statement of a client of this process or disconnects the client,
// and reports whether the client exists.
func (p *Proxy) signalLocalClient(id uint64, terminate bool) bool {
	signal, message := p.server.CancelClient, "canceled a client's statement on an operator's command"
	if terminate {
		signal, message = p.server.KillClient, "disconnected a client on an operator's command"
	}
	found := signal(id)
	if found {
		p.log.Info(message, "id", id)
	}
	return found
}

// pidLookupTimeout limits how long pg_cancel_backend and pg_terminate_backend wait for other
// proxies.
const pidLookupTimeout = time.Second

// sendPIDRequestToPeers sends a request about a client's process ID to the other proxies and to the old
// process of a take-over. It skips those that run an lsnproxy version without this request, because
// waiting for them would delay every call.
func (p *Proxy) sendPIDRequestToPeers(ctx context.Context, r control.Request) map[string]control.Response {
	ctx, cancel := context.WithTimeout(ctx, pidLookupTimeout)
	defer cancel()
	peers := p.runningPeerIDs()
	if p.predecessor.isServing() {
		peers = append(peers, oldProcess)
	}
	return p.controls.node.Call(ctx, slices.DeleteFunc(peers, func(peer string) bool { return !p.controls.node.HasRecentlyHeardFrom(peer) }), r)
}

// FindPID implements session.PeerClients.
func (o clusterCommandRunner) FindPID(ctx context.Context, pid uint32) (owners []session.PIDOwner) {
	for _, response := range o.p.sendPIDRequestToPeers(ctx, control.Request{Action: control.FindPID, PID: pid}) {
		for _, owner := range response.Owners {
			owners = append(owners, session.PIDOwner(owner))
		}
	}
	return owners
}

// SignalPID implements session.PeerClients.
func (o clusterCommandRunner) SignalPID(ctx context.Context, pid uint32, role string, terminate bool) {
	o.p.sendPIDRequestToPeers(ctx, control.Request{Action: control.SignalPID, PID: pid, Role: role, Terminate: terminate})
}
