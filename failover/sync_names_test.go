package failover

import (
	"fmt"
	"strings"
	"testing"
)

func TestNewLeaderDoesNotWaitForItselfWithAsyncDurability(t *testing.T) {
	for _, c := range []struct {
		leader, own, want string
		warns             bool
	}{
		{leader: "db2", own: "db2", want: `FIRST 1 ("db1")`},
		{leader: "ANY 2 (db2, db3)", own: "ANY 2 (DB2, db3)", want: `ANY 2 ("db1", "db3")`},
		{leader: "2 (db2, db3)", own: "2 (db1, db2)", want: `FIRST 2 ("db1", "db3")`},
		{leader: "db3", own: "db2, gone", want: "db3"},
		{leader: "", own: "db2", want: ""},
		{leader: "db2", own: "", want: ""},
		{leader: "ANY 1 (db2, db3)", own: "ANY 1 (db2, db3)", want: `ANY 1 ("db3", "db1")`},
		{leader: "ANY 1 (db2, db3)", own: "ANY 1 (db1, db2)", want: `ANY 1 ("db1", "db3")`},
		{leader: "db1, db2, db3", own: "db1, db2, db3", want: "db1, db2, db3"},
		{leader: "db2", own: "db2, db3", want: `FIRST 1 ("db3", "db1")`},
		{leader: "2 (db2, db3)", own: "db2, db3", want: `FIRST 1 ("db3", "db1")`},
		{leader: "db3", own: "db2, db3", want: `FIRST 1 ("db3", "db1")`},
		{leader: "", own: "db2, db3", want: `FIRST 1 ("db3", "db1")`},
		{leader: "db2, db3", own: "db2, db3", want: `FIRST 1 ("db3", "db1")`}, // db1 may be left out on purpose
		{leader: "db1, near", own: "db2, db3", want: "db2, db3"},
		{leader: "*", own: "db2, db3", want: "db2, db3"},
		{leader: "", own: "*", want: "*"},
		{leader: "backup", own: "backup", want: "backup"},
		{leader: "db2", own: "gone", want: "gone", warns: true},
		{leader: "", own: "3 (*)", want: "3 (*)", warns: true},
	} {
		in := newAgentInput()
		for i := range in.Nodes {
			in.Nodes[i].Name = fmt.Sprint("db", i+1)
		}
		n := &in.Nodes[1]
		in.Nodes[0].Names, n.Names = c.leader, c.own
		seen := Sync{Seen: true, Names: c.leader, Own: "db1"}
		in.Sights = []Sight{{Leader: "n1:5432", Timeline: 2, Sync: seen}}
		if warnings := fmt.Sprint(in.findWarnings()); strings.Contains(warnings, "unable to commit") != c.warns {
			t.Errorf("%+v: warnings %s", c, warnings)
		}
		in.Sights = nil
		in.setChange(Failover, Promotion, n.Address)
		if got := in.syncStandbyNamesForNewLeader(n); got != c.own {
			t.Errorf("%+v: %q, although the leader's value is unknown", c, got)
		}
		in.Decree.Change.Sync = seen
		for range 2 { // the plan asks again after it has set the value
			if n.Names = in.syncStandbyNamesForNewLeader(n); n.Names != c.want {
				t.Errorf("%+v: got %q", c, n.Names)
			}
		}
	}
}

func TestNewLeaderKeepsAStandbyListThatDiffersOnlyInSpelling(t *testing.T) {
	for _, c := range []struct {
		leader, own string
		keeps       bool
	}{
		{"ANY 1 (db2, db3)", "any 1 (DB3,db1)", true},
		{"db2, db3", "1 (db1, db3)", true},
		{"db2, db3", "db3, db1", false},
		{"ANY 1 (db2, db3)", "db1, db3", false},
		{"ANY 1 (db2, db3)", "ANY 2 (db1, db3)", false},
		{"ANY 1 (db2, db3)", "ANY 1 (db3)", false},
		{"ANY 1 (db2, db3)", "", false},
	} {
		in := newAgentInput()
		n := &in.Nodes[1]
		in.Sync, n.Name, n.Names, n.Follower = true, "db2", c.own, false
		n.Refused = map[Do]string{PrepareLeader: "it was done and has no effect yet"}
		in.setChange(Failover, Promotion, n.Address)
		in.Decree.Change.Sync = Sync{Seen: true, Names: c.leader, Own: "db1"}
		if s := in.publishLeader(n); s.Blocked == c.keeps {
			t.Errorf("%+v: %+v", c, s)
		}
		if advice := in.adviseOnBlockedPromotion(); !c.keeps && !strings.Contains(advice, `1 ("db1", "db3")`) {
			t.Errorf("%+v: the advice is %q", c, advice)
		}
	}
}
