package proxy

import (
	"net/http"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// addAgentRoute returns a handler that answers "lsnproxy agent" and passes other requests to next.
func (p *Proxy) addAgentRoute(next http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST "+agentproto.Path, agentproto.NewHandler(p.answerAgent))
	mux.Handle("/", next)
	return mux
}

func (p *Proxy) answerAgent(request agentproto.Request) (agentproto.Response, error) {
	switch {
	case p.stage.Load() == stageStarting:
		return agentproto.Response{}, nil
	case p.failover == nil: // a single proxy in observe mode
		return agentproto.Response{Coordinator: true}, nil
	}
	return p.failover.AnswerAgent(request)
}
