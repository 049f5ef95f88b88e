package proxy

import (
	"context"
	"net/http"
	"slices"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// newHTTPHandler returns the handler of the HTTP port: the agents' route and the admin API, behind
// the access control of the current configuration.
func (p *Proxy) newHTTPHandler() http.Handler {
	agents := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		agentproto.Handler{Token: p.currentConfig().HTTPToken, Answer: p.answerAgent, Refused: p.recordRefusedAgent}.ServeHTTP(w, r)
	})
	mux := http.NewServeMux()
	mux.Handle("POST "+agentproto.Path, agents)
	mux.Handle("/", admin.Handler(p.newAdminCallbacks(), p.version, p.log))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch active := p.currentConfig(); {
		case agentproto.IsSigned(r): // the handler checks the signature
			agents(w, r)
		case active.HTTPTokenRequired:
			admin.RequireToken(mux, active.HTTPToken).ServeHTTP(w, r)
		default:
			admin.Guard(mux, active.HTTPToken).ServeHTTP(w, r)
		}
	})
}

func (p *Proxy) answerAgent(ctx context.Context, request agentproto.Request) (agentproto.Response, error) {
	switch {
	case p.stage.Load() == stageStarting:
		return agentproto.Response{}, nil
	case p.failover == nil: // a single proxy in observe mode
		return agentproto.Response{Coordinator: true}, nil
	}
	response, err := p.failover.AnswerAgent(request)
	if address := p.findCoordinatorOfOtherRelease(); err == nil && request.Relay && address != "" {
		return p.relayAgentRequest(ctx, address, request), nil
	}
	return response, err
}

func (p *Proxy) recordRefusedAgent(node string) {
	if p.stage.Load() != stageStarting && p.failover != nil {
		p.failover.RecordRefusedAgent(node)
	}
}

// findCoordinatorOfOtherRelease returns the coordinator's HTTP address if its version differs from
// this proxy's, and otherwise "".
func (p *Proxy) findCoordinatorOfOtherRelease() string {
	s := p.election.State()
	i := slices.IndexFunc(s.Members, func(m election.Member) bool { return m.ID == s.Coordinator && m.Health == election.Alive })
	if i < 0 || s.Coordinator == s.Self.ID || s.Members[i].Version == p.version {
		return ""
	}
	return s.Members[i].HTTP
}

// relayAgentRequest returns the response of a coordinator that needs the token itself, which an agent
// does not send. Proxies send it to each other with every forwarded command.
func (p *Proxy) relayAgentRequest(ctx context.Context, address string, request agentproto.Request) (response agentproto.Response) {
	request.Relay = false
	if p.newPeerClient(address).Post(ctx, agentproto.Path, request, &response) != nil {
		return agentproto.Response{} // as from any proxy that is not the coordinator
	}
	if response.OtherLeader != "" && response.Losses == nil {
		response.Losses = p.failover.ListLosses()
	}
	return response
}
