package session

import (
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestAcknowledged checks that the highest position on each of the latest timelines is returned,
// even if a commit is recorded after one on a later timeline.
func TestAcknowledged(t *testing.T) {
	at := func(timeline uint32, l lsn.LSN) lsn.Position { return lsn.Position{Timeline: timeline, LSN: l} }
	s := Server{board: topology.NewBoard(nil)}
	if all := s.Acknowledged(); len(all) != 0 {
		t.Errorf("before any: %v", all)
	}
	for _, p := range []lsn.Position{at(1, 10), at(1, 30), at(1, 20), at(2, 25), at(1, 40), at(1, 35), at(3, 50), at(4, 60), at(5, 70), at(3, 55)} {
		s.reads.Acked.RecordCommit(p)
	}
	if want := []lsn.Position{at(2, 25), at(3, 55), at(4, 60), at(5, 70)}; !slices.Equal(s.Acknowledged(), want) {
		t.Errorf("%v, want %v", s.Acknowledged(), want)
	}
}

// TestUnplaced checks that a commit with an unknown LSN gets the position of its leader's next
// sample, and that its timeline is reported if there is no such sample.
func TestUnplaced(t *testing.T) {
	s := Server{board: topology.NewBoard(nil)}
	s.reads.Acked.RecordCommitWithUnknownLSN(1, 100)
	s.reads.Acked.RecordCommitWithUnknownLSN(1, 90)
	if placed, unplaced := s.Acknowledged(), s.Unplaced(); len(placed)+len(unplaced) != 0 {
		t.Errorf("while its leader leads: %v, %v", placed, unplaced)
	}
	s.board.Update(func(v *topology.View) {
		v.History.Timeline = 2
		v.Reigns = []topology.Reign{{Timeline: 1, Marks: []topology.Mark{{At: 95, LSN: 10}}}}
	})
	if placed, unplaced := s.Acknowledged(), s.Unplaced(); len(placed) != 0 || !slices.Equal(unplaced, []uint32{1}) {
		t.Errorf("sampled before it only: %v, %v", placed, unplaced)
	}
	s.board.Update(func(v *topology.View) {
		v.Reigns = []topology.Reign{{Timeline: 1, Marks: []topology.Mark{{At: 95, LSN: 10}, {At: 100, LSN: 20}}}}
	})
	if placed, unplaced := s.Acknowledged(), s.Unplaced(); !slices.Equal(placed, []lsn.Position{{Timeline: 1, LSN: 20}}) || len(unplaced) != 0 {
		t.Errorf("sampled after it: %v, %v", placed, unplaced)
	}
}

func TestAcknowledgedForgetsWALThatTheLeaderHasLost(t *testing.T) {
	s, recovered := Server{board: topology.NewBoard([]string{"n1:5432"})}, lsn.Position{Timeline: 1, LSN: 10}
	s.reads.Acked.RecordCommit(lsn.Position{Timeline: 1, LSN: 30})
	for _, want := range []lsn.LSN{30, 10} { // the first sample may be older than the commit
		s.board.Update(func(v *topology.View) {
			v.Leader, v.Nodes[0].Position, v.Nodes[0].Sampled = 0, recovered, topology.Now()+1
		})
		if got := s.Acknowledged(); len(got) != 1 || got[0].LSN != want {
			t.Errorf("%v, want %v", got, want)
		}
	}
}
