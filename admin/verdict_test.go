package admin

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// TestVerdict checks the state, title, suggested action and warnings for typical situations.
func TestVerdict(t *testing.T) {
	leader := Node{Address: "n1:5432", Role: "leader", State: "usable", Leader: true}
	follower := func(address, state string) Node {
		return Node{Address: address, Role: "follower", Follows: true, State: state}
	}
	down := Node{Address: "n1:5432", Role: "leader", State: "down"}
	noLeader := errors.New("there is no leader")
	for name, c := range map[string]struct {
		nodes         []Node
		change        func(*Snapshot)
		status        Status
		ready, writes error
		state, title  string
		concerns      []string // a substring of each expected warning
		remedy        string
	}{
		"healthy": {
			nodes: []Node{leader, follower("n2:5432", "usable")}, state: verdictGood, title: "Healthy",
		},
		"a follower lags": {
			nodes: []Node{leader, follower("n2:5432", "lagging")}, state: verdictWarning, title: "Reads and writes work", concerns: []string{"is lagging: 31 MB behind"},
			status: Status{Nodes: []NodeStatus{{Address: "n2:5432", Detail: "31 MB behind"}}},
		},
		"the monitor's password is refused": {
			nodes: []Node{leader}, state: verdictWarning, title: "Reads and writes work", concerns: []string{"password authentication failed"},
			status: Status{Nodes: []NodeStatus{{Address: "n1:5432", Detail: "password authentication failed"}}},
		},
		"after pg_upgrade": {
			nodes: []Node{{Address: "n1:5432", Role: "leader", State: "foreign"}}, ready: noLeader, writes: noLeader,
			state: verdictBad, title: "This proxy cannot serve reads or writes", remedy: "RELOAD", concerns: []string{"claims to be the leader"},
		},
		"the old leader is back": {
			nodes: []Node{{Address: "n2:5432", Role: "leader", State: "superseded"}, leader}, state: verdictWarning, title: "Reads and writes work",
			status:   Status{Failover: &FailoverState{Concerns: []Concern{{"n2:5432", "it has left", "lsnproxy rejoin"}}}},
			concerns: []string{"claims to be the leader"},
		},
		"no leader, and failover is external": {
			nodes: []Node{down, follower("n2:5432", "usable")}, writes: noLeader, state: verdictBad, title: "Writes are unavailable: the leader change is blocked",
			status: Status{Failover: &FailoverState{Coordinates: true, Phase: "unled", Blocked: true, Why: "no server leads", Remedy: "start the leader"}},
			remedy: "Start the leader.", concerns: []string{"is down"},
		},
		"a failover is under way": {
			nodes: []Node{down, follower("n2:5432", "usable")}, writes: noLeader, state: verdictBad, title: "A leader change is in progress",
			status: Status{Failover: &FailoverState{Coordinates: true, Phase: "fence"}}, concerns: []string{"is down"},
		},
		"two leaders": {
			nodes:  []Node{{Address: "n1:5432", Role: "leader", State: "superseded"}, {Address: "n2:5432", Role: "leader", State: "superseded"}},
			writes: noLeader, state: verdictBad, title: "Writes are unavailable: 2 servers claim to be the leader", remedy: "stop the others", concerns: []string{"claims to be the leader", "claims to be the leader"},
		},
		"no lease": {
			nodes: []Node{leader}, writes: errors.New("this proxy has no write lease"), state: verdictBad, title: "Writes are unavailable through this proxy", remedy: "other proxies",
		},
		"not ready": {
			nodes: []Node{down}, ready: errors.New("neither a leader nor a usable follower\nn1:5432: leader, down"), writes: noLeader,
			state: verdictBad, title: "This proxy cannot serve reads or writes", concerns: []string{"is down"},
		},
		"a pool is slow": {
			nodes: []Node{leader}, state: verdictWarning, title: "Reads and writes work", concerns: []string{"3 clients of user app in database shop"},
			change: func(s *Snapshot) {
				s.Pools = []Pool{{Node: "n1:5432", Database: "shop", User: "app", Waiting: 3, OldestWait: time.Second / 2, Size: 20}}
			},
		},
		"several warnings": {
			nodes: []Node{leader}, state: verdictWarning, title: "Reads and writes work", concerns: []string{"95 of at most 100", "no follower could be promoted", "expires in 3 days"},
			change: func(s *Snapshot) {
				s.MaxClients, s.Sessions.Connected, s.Certificate = 100, 95, new(80*time.Hour)
			},
			status: Status{Failover: &FailoverState{Forecast: &Forecast{Blocked: true, Why: "no follower"}}},
		},
	} {
		snapshot := Snapshot{Nodes: c.nodes}
		if c.change != nil {
			c.change(&snapshot)
		}
		h := (&healthReportInputs{Snapshot: &snapshot, status: &c.status, readyErr: c.ready, writeErr: c.writes}).computeHealth()
		v, concerns := h.Verdict, h.Concerns
		if v.State != c.state || v.Title != c.title || !strings.Contains(v.Remedy, c.remedy) || len(concerns) != len(c.concerns) {
			t.Errorf("%s: %+v, %+v", name, v, concerns)
			continue
		}
		for i, words := range c.concerns {
			if !strings.Contains(concerns[i].Why, words) {
				t.Errorf("%s: %+v has no %q", name, concerns[i], words)
			}
		}
	}
}

func TestToSentence(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "there is none": "There is none.", "n1:5432 is down": "n1:5432 is down.", "ist es über?": "Ist es über?", "über": "Über.",
	} {
		if got := toSentence(text); got != want {
			t.Errorf("%q: %q", text, got)
		}
	}
}
