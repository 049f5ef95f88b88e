package session

import (
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Acknowledged returns, for each of the latest timelines, the highest known position of a commit
// that this proxy has acknowledged.
func (s *Server) Acknowledged() []lsn.Position {
	v := s.board.View()
	s.reads.Acked.ForgetLostWAL(v, topology.Now) // the failover runner calls this at each of its checks
	placed, _ := s.reads.Acked.ResolvePositions(v)
	var numbered []lsn.Position
	for _, p := range placed {
		if number, ok := v.CurrentNumber(p.Timeline); ok {
			numbered = append(numbered, lsn.Position{Timeline: number, LSN: p.LSN})
		}
	}
	return numbered
}

// Unplaced returns the past timelines on which this proxy acknowledged commits without learning
// their LSNs. Those commits may have been lost in a failover, even if every position from
// [Server.Acknowledged] survived.
func (s *Server) Unplaced() []uint32 {
	v := s.board.View()
	_, unplaced := s.reads.Acked.ResolvePositions(v)
	var numbers []uint32
	for _, id := range unplaced {
		if number, ok := v.CurrentNumber(id); ok {
			numbers = append(numbers, number)
		}
	}
	return numbers
}
