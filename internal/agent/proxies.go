package agent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// pollProxy sends requests to one proxy until ctx ends. Each proxy has its own goroutine, so that an
// unreachable one delays no other.
func (a *agent) pollProxy(ctx context.Context, url string) {
	transport := &http.Transport{TLSClientConfig: a.TLS.Clone()}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	var failingSince time.Time
	warned := false
	token := a.Token // each proxy has its own, because they get a new token one after another
	for ctx.Err() == nil {
		// The time is taken first: a lease must not be newer than a fence that the request confirms.
		sentAt := time.Now()
		s, changed := a.snapshot()
		request := s.buildRequest(sentAt)
		request.Node, request.Sequence = a.Node, a.started.UnixNano()+int64(sentAt.Sub(a.started))
		limited, cancel := context.WithTimeout(ctx, s.timeout/3)
		response, err := agentproto.Send(limited, client, url, token, request)
		cancel()
		if errors.Is(err, agentproto.ErrUnproven) {
			a.update(func(s *state) bool { s.unprovenAt = time.Now(); return false })
			var unreadable error
			if token, unreadable = a.reloadToken(token); unreadable != nil { // a syntax error can quote the token
				err = fmt.Errorf("%w; could not read the token again: check the syntax and the permissions of the agent's files", err)
			}
		}
		switch {
		case err == nil:
			a.update(func(s *state) bool { return s.recordResponse(response, sentAt, time.Now()) })
			if warned {
				a.Log.Info("the proxy answers again", "proxy", url)
			}
			failingSince, warned = time.Time{}, false
		case failingSince.IsZero():
			failingSince = sentAt
		case !warned && time.Since(failingSince) > s.timeout && ctx.Err() == nil:
			a.Log.Warn("requests to a proxy fail", "proxy", url, "error", err)
			warned = true
		}
		sleep(ctx, time.Until(sentAt.Add(s.pollInterval())), changed)
	}
}

// reloadToken returns the token that is configured now. It keeps the given one if there is none,
// since the file may be in the middle of a change.
func (a *agent) reloadToken(token string) (string, error) {
	if a.ReloadToken == nil {
		return token, nil
	}
	next, err := a.ReloadToken()
	if err != nil || next == "" {
		return token, err
	}
	return next, nil
}
