package admin

import (
	"context"
	"errors"
	"testing"
	"time"
)

// TestShowCommands checks that every row of every SHOW command has a value for each column, both
// for a Source with all data and for a Source with only a Snapshot.
func TestShowCommands(t *testing.T) {
	alone := Source{Snapshot: numberedSnapshot}
	full := alone
	full.Status = func() Status {
		return Status{
			Reads:   &ReadsStatus{Consistency: "auto"},
			Version: "v1", Nodes: []NodeStatus{{Address: "10.0.0.1:5432", Position: "0/1"}}, Failover: &FailoverState{Phase: "steady", Concerns: []Concern{{Node: "n2:1"}}},
			Cluster: &Cluster{Self: "p1", Members: []Member{{ID: "p1"}}, Failovers: []Failover{{Epoch: 3}}},
		}
	}
	full.Clients = func() []Client { return []Client{{User: "app", Begun: time.Now()}, {Node: "10.0.0.1:5432"}} }
	full.Servers = func() []Server { return []Server{{Node: "10.0.0.1:5432"}} }
	full.Config = func() []Setting { return []Setting{{Key: "listen"}} }
	full.Queries = func() []Query { return []Query{{Text: "select ?", Count: 1}} }
	full.Activity = func() []Activity { return []Activity{{Node: "10.0.0.1:5432", PID: "1"}} }
	full.Controls = func() []Control { return []Control{{Kind: ControlPauseWrites}} }
	full.Switchover = func(context.Context, string) error { return nil }
	for name, s := range map[string]*Source{"alone": &alone, "full": &full} {
		help, err := s.Console(t.Context(), "SHOW HELP")
		if err != nil {
			t.Fatal(err)
		}
		for _, command := range help[0].Rows {
			if command[0][0] != 'S' || command[0][1] != 'H' {
				continue // other tests cover the commands that are not SHOW
			}
			tables, err := s.Console(t.Context(), command[0])
			if err != nil || len(tables) != 1 || name == "full" && len(tables[0].Rows) == 0 {
				t.Errorf("%s: %s: %v, %v", name, command[0], tables, err)
				continue
			}
			for _, row := range tables[0].Rows {
				if len(row) != len(tables[0].Columns) {
					t.Errorf("%s: %s: %d columns, %d values", name, command[0], len(tables[0].Columns), len(row))
				}
			}
		}
	}
}

// TestMaintenanceCommand checks that the duration can be written in PostgreSQL's or Go's syntax,
// and that it must be positive and at most 24 hours.
func TestMaintenanceCommand(t *testing.T) {
	var requested time.Duration
	s := Source{Maintain: func(_ context.Context, d time.Duration) error { requested = d; return nil }}
	for text, want := range map[string]time.Duration{
		"MAINTENANCE ON": 10 * time.Minute, "maintenance on for 90s": 90 * time.Second, "Maintenance On For '30min'": 30 * time.Minute,
		"MAINTENANCE ON FOR '2 h';": 2 * time.Hour, "MAINTENANCE OFF": 0,
	} {
		requested = -1
		if tables, err := s.Console(t.Context(), text); err != nil || len(tables) != 1 || tables[0].Tag != "MAINTENANCE" || requested != want {
			t.Errorf("%s: %v, %v, %v", text, tables, err, requested)
		}
	}
	for text, code := range map[string]string{
		"MAINTENANCE": "42601", "MAINTENANCE ON FOR": "42601", "MAINTENANCE ON 5min": "42601", "MAINTENANCE OFF FOR 5min": "42601",
		"MAINTENANCE ON FOR ever": "22023", "MAINTENANCE ON FOR 25h": "22023", "MAINTENANCE ON FOR 0s": "22023",
	} {
		var refused *Refusal
		if _, err := s.Console(t.Context(), text); !errors.As(err, &refused) || refused.SQLSTATE != code {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// TestSwitchoverCommand checks the accepted ways to name the target node, and the errors.
func TestSwitchoverCommand(t *testing.T) {
	var requested []string
	failed := errors.New("not now")
	s := Source{Switchover: func(_ context.Context, to string) error {
		requested = append(requested, to)
		if to == "n3:1" {
			return failed
		}
		return nil
	}}
	for _, text := range []string{"SWITCHOVER", "switchover to n2:1", "Switchover To 'n2:1'", `SWITCHOVER TO "n2:1";`} {
		if tables, err := s.Console(t.Context(), text); err != nil || len(tables) != 1 || tables[0].Tag != "SWITCHOVER" {
			t.Errorf("%s: %v, %v", text, tables, err)
		}
	}
	if len(requested) != 4 || requested[0] != "" || requested[1] != "n2:1" || requested[2] != "n2:1" || requested[3] != "n2:1" {
		t.Errorf("%q", requested)
	}
	for text, code := range map[string]string{"SWITCHOVER TO": "42601", "SWITCHOVER n2:1": "42601", "SWITCHOVER TO n3:1": "55000", "SHOW": "42601", "SHOW x": "42704"} {
		var refused *Refusal
		if _, err := s.Console(t.Context(), text); !errors.As(err, &refused) || refused.SQLSTATE != code || refused.Hint == "" {
			t.Errorf("%s: %v", text, err)
		}
	}
}
