package admin

import (
	"strings"
	"testing"
)

// pausedGate implements only what RESUME needs.
type pausedGate struct {
	Gate
	resumed bool
}

func (g *pausedGate) Paused(string) bool { return !g.resumed }

func (g *pausedGate) Resume(string) bool { g.resumed = true; return true }

func TestResumeIsRefusedWhileAllServersAreForeign(t *testing.T) {
	for states, refused := range map[string]bool{"foreign foreign": true, "foreign down": true, "foreign usable": false, "down down": false} {
		var snapshot Snapshot
		for state := range strings.FieldsSeq(states) {
			snapshot.Nodes = append(snapshot.Nodes, Node{State: state})
		}
		gate := &pausedGate{}
		s := Source{Gate: gate, Snapshot: func() Snapshot { return snapshot }}
		_, err := s.runControlCommand(t.Context(), "RESUME", "")
		if (err != nil) != refused || gate.resumed == refused || refused && !strings.Contains(err.Error(), "RELOAD") {
			t.Errorf("%s: %v; resumed: %v", states, err, gate.resumed)
		}
	}
}
