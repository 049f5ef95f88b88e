package admin

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// request sends one request to the Handler of s.
func (s Source) request(method, path string) (status int, body string) {
	recorder := httptest.NewRecorder()
	Handler(s, "v1", discardLogger).ServeHTTP(recorder, httptest.NewRequest(method, path, nil))
	return recorder.Code, recorder.Body.String()
}

// TestOneVerdict checks that the web UI, /status, /readyz and the metrics agree in each situation.
func TestOneVerdict(t *testing.T) {
	exhausted := []Pool{{Node: "n1:5432", Database: "shop", User: "app", Open: 2, Size: 2, Waiting: 1, OldestWait: 3 * time.Second}}
	stuck := exhausted[0]
	stuck.OldestWait = stuckPoolWait
	for name, c := range map[string]struct {
		controls      []Control
		pools         []Pool
		follower      string // its state; "" means usable
		noLeader      bool
		commits       *CommitProblem
		ready, writes error
		state, reason string
		readyz        [3]int // plain, write, strict
	}{
		"healthy":            {state: verdictGood, readyz: [3]int{200, 200, 200}},
		"drained by Patroni": {follower: "drained", state: verdictGood, readyz: [3]int{200, 200, 200}},
		"drained":            {follower: "drained", controls: []Control{{Kind: ControlDrain, Target: "n2:5432"}}, state: verdictWarning, readyz: [3]int{200, 200, 200}},
		"disabled":           {controls: []Control{{Kind: ControlDisable, Target: "shop"}}, state: verdictWarning, readyz: [3]int{200, 200, 200}},
		"blocked statement":  {controls: []Control{{Kind: ControlBlock, Target: "00ff"}}, state: verdictWarning, readyz: [3]int{200, 200, 200}},
		"paused":             {controls: []Control{{Kind: ControlPause}}, state: verdictBad, reason: "paused", readyz: [3]int{200, 200, 503}},
		"database paused":    {controls: []Control{{Kind: ControlPause, Target: "shop"}}, state: verdictBad, reason: "paused", readyz: [3]int{200, 200, 503}},
		"suspended":          {controls: []Control{{Kind: ControlSuspend}}, state: verdictBad, reason: "suspended", readyz: [3]int{200, 200, 503}},
		"writes paused":      {controls: []Control{{Kind: ControlPauseWrites}}, state: verdictBad, reason: "writes_paused", readyz: [3]int{200, 200, 503}},
		"exhausted":          {pools: exhausted, state: verdictBad, reason: "pool_exhausted", readyz: [3]int{200, 200, 503}},
		"no lease":           {writes: errors.New("no lease"), state: verdictBad, reason: "no_lease", readyz: [3]int{200, 503, 503}},
		"cannot commit":      {commits: &CommitProblem{Blocked: true}, state: verdictBad, reason: "cannot_commit", readyz: [3]int{200, 503, 503}},
		"cannot commit, and exhausted": {
			commits: &CommitProblem{Blocked: true}, pools: exhausted, state: verdictBad, reason: "cannot_commit", readyz: [3]int{200, 503, 503},
		},
		"slow commits":     {commits: &CommitProblem{}, state: verdictWarning, readyz: [3]int{200, 200, 200}},
		"all pools stuck":  {pools: []Pool{stuck, {Node: "n2:5432", Open: 1}}, state: verdictBad, reason: "pool_exhausted", readyz: [3]int{200, 503, 503}},
		"one pool stuck":   {pools: []Pool{stuck, {Node: "n1:5432", Open: 1}}, state: verdictBad, reason: "pool_exhausted", readyz: [3]int{200, 200, 503}},
		"stuck in a pause": {pools: []Pool{stuck}, controls: []Control{{Kind: ControlPause}}, state: verdictBad, reason: "paused", readyz: [3]int{200, 200, 503}},
		"no leader, and paused": {
			noLeader: true, writes: errors.New("no leader"), controls: []Control{{Kind: ControlPause}}, state: verdictBad, reason: "no_leader", readyz: [3]int{200, 503, 503},
		},
		"stopping": {ready: errors.New("shutting down"), state: verdictBad, reason: "not_ready", readyz: [3]int{503, 503, 503}},
	} {
		t.Run(name, func(t *testing.T) {
			nodes := []Node{{Address: "n2:5432", Role: "follower", Follows: true, State: "usable"}}
			if c.follower != "" {
				nodes[0].State = c.follower
			}
			if !c.noLeader {
				nodes = append(nodes, Node{Address: "n1:5432", Role: "leader", State: "usable", Leader: true})
			}
			s := Source{
				Snapshot: func() Snapshot {
					return Snapshot{Nodes: nodes, Pools: c.pools, Sessions: Sessions{Waits: newHistogram(1)}}
				},
				Status: func() Status { return Status{Commits: c.commits} }, Controls: func() []Control { return c.controls },
				Ready: func() (string, error) { return "serving", c.ready }, Writes: func() error { return c.writes },
			}
			var overview Overview
			var status Status
			for path, into := range map[string]any{"/overview": &overview, "/status": &status} {
				if _, body := s.request(http.MethodGet, path); json.Unmarshal([]byte(body), into) != nil {
					t.Fatalf("%s: %s", path, body)
				}
			}
			for _, v := range []Verdict{overview.Verdict, status.Health.Verdict} {
				if v.State != c.state || v.Reason != c.reason {
					t.Errorf("got %+v, want %s %s", v, c.state, c.reason)
				}
			}
			for i, path := range []string{"/readyz", "/readyz?write", "/readyz?strict"} {
				code, body := s.request(http.MethodGet, path)
				if code != c.readyz[i] || c.readyz[1] == 200 && !strings.Contains(body, c.reason) {
					t.Errorf("%s: %d %q, want %d", path, code, body, c.readyz[i])
				}
			}
			want := []string{fmt.Sprintf("\nlsnproxy_health %d\n", map[string]int{verdictWarning: 1, verdictBad: 2}[c.state])}
			if c.reason != "" {
				want = append(want, `lsnproxy_health_problem{reason="`+c.reason+`"} 1`)
			}
			_, metrics := s.request(http.MethodGet, "/metrics")
			for _, line := range want {
				if !strings.Contains(metrics, line) {
					t.Errorf("the metrics lack %q", line)
				}
			}
		})
	}
}

// TestPoolHolders checks that the verdict names the clients of the exhausted pool and no others.
func TestPoolHolders(t *testing.T) {
	holder := func(id uint64, database, app string, held time.Duration) Client {
		return Client{ID: id, Node: "n1", Database: database, User: "ann", ServerUser: "app", Application: app, Held: held}
	}
	f := healthReportInputs{
		Snapshot: &Snapshot{Pools: []Pool{{Node: "n1", Database: "shop", User: "app", Open: 13, Size: 13, Waiting: 2, OldestWait: 1234 * time.Millisecond}}},
		status:   &Status{},
		clients: []Client{
			holder(1, "shop", "report", 90*time.Second+time.Millisecond), holder(2, "other", "other database", time.Hour),
			{ID: 3, Node: "n2", Database: "shop", ServerUser: "app", Held: time.Hour},
			{ID: 4, Database: "shop", Waiting: true},
		},
	}
	for id := range uint64(12) {
		f.clients = append(f.clients, holder(10+id, "shop", "web", time.Second))
	}
	h := f.computeHealth()
	const want = `n1 has no free connection for 2 clients of user app in database shop: 13 of 13 are in use, and the longest wait is 1.2s. ` +
		`Held by 12 clients of application "web" (user ann) for up to 1s; 1 client of application "report" (user ann) for up to 1m30s.`
	if h.Verdict.Why != want || len(h.Holders) != maxHolders || h.Holders[0].ID != 1 || h.Holders[0].Seconds != 90 {
		t.Errorf("%+v", h)
	}
	f.Pools[0].Size = 20 // a limit that the user's pools share is now the cause
	if h := f.computeHealth(); h.Holders[0].ID != 2 || !strings.Contains(h.Verdict.Remedy, "max_user_connections") {
		t.Errorf("%+v", h)
	}
	f.Pools[0].OnlyFallbacksWait = true
	if h := f.computeHealth(); h.Holders[0].ID != 1 || !strings.Contains(h.Verdict.Remedy, "pool.fallback_share") {
		t.Errorf("%+v", h)
	}
}

// TestActivityOverHTTP checks that the table has rows, but no statement text.
func TestActivityOverHTTP(t *testing.T) {
	s := Source{Backends: func() []Activity { return []Activity{{Node: "n1", PID: "4711", Query: "select 'secret'"}} }}
	if code, body := s.request(http.MethodPost, "/show/activity"); code != 200 || !strings.Contains(body, "4711") || strings.Contains(body, "secret") {
		t.Errorf("POST: %d %s", code, body)
	}
	for _, path := range []string{"/show/activity", "/show/ACTIVITY"} {
		if code, body := s.request(http.MethodGet, path); code != 200 || strings.Contains(body, "4711") {
			t.Errorf("GET %s: %s", path, body)
		}
	}
}
