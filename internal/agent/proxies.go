package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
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
	for ctx.Err() == nil {
		// The time is taken first: a lease must not be newer than a fence that the request confirms.
		sentAt := time.Now()
		s, changed := a.snapshot()
		request := s.buildRequest()
		request.Node, request.Sequence = a.Node, a.started.UnixNano()+int64(sentAt.Sub(a.started))
		response, err := a.sendRequest(ctx, client, url, request, s.timeout/3)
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

func (a *agent) sendRequest(ctx context.Context, client *http.Client, url string, r agentproto.Request, timeout time.Duration) (response agentproto.Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	text, err := json.Marshal(r)
	if err != nil {
		return response, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url+agentproto.Path, bytes.NewReader(text))
	if err != nil {
		return response, err
	}
	request.Header.Set("Content-Type", "application/json")
	if a.Token != "" {
		request.Header.Set("Authorization", "Bearer "+a.Token)
	}
	reply, err := client.Do(request)
	if err != nil {
		return response, err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(io.LimitReader(reply.Body, agentproto.MaxMessage))
	switch {
	case err != nil:
		return response, err
	case reply.StatusCode == http.StatusNotFound || reply.StatusCode == http.StatusMethodNotAllowed:
		return response, errors.New("the proxy does not support agents: upgrade it")
	case reply.StatusCode != http.StatusOK:
		return response, fmt.Errorf("%s: %.300s", reply.Status, strings.TrimSpace(string(body)))
	}
	return response, json.Unmarshal(body, &response)
}
