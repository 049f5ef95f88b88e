package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// serverState is the latest response of a server. The zero value means that it did not respond.
type serverState struct {
	at       time.Time
	timeline int // 0 on a follower
	senders  []walSender
}

// walSender is a streaming replication connection.
type walSender struct {
	address, port string
	repliedAt     time.Time
}

// streamsTo reports whether the server streams to a follower that has replied after the given time.
// The row in pg_stat_replication alone proves nothing, because it outlasts a network cut.
func (s *serverState) streamsTo(follower *host, since time.Time) bool {
	return slices.ContainsFunc(s.senders, func(w walSender) bool { return w.address == follower.Address && w.repliedAt.After(since) })
}

// proxyState is the latest response of a proxy. The zero value means that it did not respond.
type proxyState struct {
	at    time.Time
	ready bool   // GET /readyz?write returned 200
	text  string // the body of GET /status, from which the other fields are decoded

	Cluster  struct{ Coordinator string }
	Nodes    []struct{ Address, State string }
	Failover struct {
		Concerns []struct{ Node, Why string }
		Forecast struct {
			Leader  string
			Blocked bool
		}
	}
}

func (p *proxyState) failoverPossible() bool {
	return p.Failover.Forecast.Leader != "" && !p.Failover.Forecast.Blocked
}

// timelineSQL is the timeline of a leader, as eight hexadecimal digits.
const timelineSQL = "left(pg_walfile_name(pg_current_wal_lsn()), 8)"

func parseTimeline(hex string) int {
	timeline, _ := strconv.ParseInt(hex, 16, 0) // 0 for NULL
	return int(timeline)
}

// startMonitors polls each server and each proxy until the lab exits. Each has its own goroutine,
// so that one that hangs does not delay what is known about the others.
func (l *lab) startMonitors() {
	for _, h := range l.hosts {
		h.server.Store(new(serverState))
		h.status.Store(new(proxyState))
		s := h.serverSession("observer", 2*time.Second)
		go repeat(context.Background(), 100*time.Millisecond, func() { h.server.Store(pollServer(s)) })
		if l.System != systemPatroni {
			go repeat(context.Background(), 250*time.Millisecond, h.pollProxy)
		}
	}
}

func pollServer(s *session) *serverState {
	state := &serverState{at: time.Now()}
	rows, err := s.query(context.Background(), "SELECT CASE WHEN NOT pg_is_in_recovery() THEN "+timelineSQL+` END;
		SELECT host(client_addr), client_port, (extract(epoch FROM reply_time) * 1000)::bigint FROM pg_stat_replication WHERE state = 'streaming'`)
	if err != nil {
		return new(serverState)
	}
	state.timeline = parseTimeline(rows[0][0])
	for _, row := range rows[1:] {
		millis, _ := strconv.ParseInt(row[2], 10, 64) // 0 before the first reply
		state.senders = append(state.senders, walSender{row[0], row[1], time.UnixMilli(millis)})
	}
	return state
}

func (h *host) pollProxy() {
	state := &proxyState{at: time.Now()}
	err := callHTTP(http.MethodGet, h.address(httpPort)+"/readyz?write", *h.lab.token.Load(), "", nil)
	state.ready = err == nil
	probe := op{kind: readinessProbe, host: h.id, began: state.at, outcome: succeeded}
	switch {
	case h.clientsCut.Load():
		probe.outcome, probe.detail = noResponse, "clients do not reach the host"
	case h.oldRelease.Load():
		probe.outcome, probe.detail = noResponse, "the previous release has no readiness check for writes"
	case err != nil:
		probe.outcome, probe.detail = noResponse, err.Error()
	}
	h.lab.history.add(probe)

	var body json.RawMessage
	if callHTTP(http.MethodGet, h.address(httpPort)+"/status", *h.lab.token.Load(), "", &body) != nil || json.Unmarshal(body, state) != nil {
		state = new(proxyState)
	}
	state.text = string(body)
	h.status.Store(state)
}

var httpClient = &http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{}}

// callHTTP returns an error unless the status is 200. It decodes the body into response, if that is
// not nil.
func callHTTP(method, url, token, body string, response any) error {
	request, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
	if err != nil {
		return err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	r, err := httpClient.Do(request)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	switch {
	case err != nil:
		return err
	case r.StatusCode != http.StatusOK:
		return errors.New(r.Status + ": " + strings.TrimSpace(string(text)))
	case response != nil:
		return json.Unmarshal(text, response)
	}
	return nil
}

// leader returns the host whose server is a leader on the newest timeline, or nil.
func (l *lab) leader() (leader *host) {
	newest := 0
	for _, h := range l.hosts {
		if timeline := h.server.Load().timeline; timeline > newest && !h.isRival.Load() {
			leader, newest = h, timeline
		}
	}
	return leader
}

// coordinator returns the host that a majority of the proxies names as the coordinator, or nil.
func (l *lab) coordinator() *host {
	for _, candidate := range l.hosts {
		votes := 0
		for _, h := range l.hosts {
			if h.status.Load().Cluster.Coordinator == candidate.proxyID() {
				votes++
			}
		}
		if votes >= 2 {
			return candidate
		}
	}
	return nil
}

// repeat calls f, with a pause after each call, until ctx ends.
func repeat(ctx context.Context, pause time.Duration, f func()) {
	for ctx.Err() == nil {
		f()
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}
