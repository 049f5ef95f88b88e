package agent

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

func TestArchiveCheckThatTimesOutRefutesNothing(t *testing.T) {
	timeout := errors.New("timeout")
	a := &agent{}
	a.Log = slog.New(slog.DiscardHandler)
	a.update(func(s *state) bool { s.order.Timeline = 2; return false })
	for i, c := range []struct {
		result   error
		timeline uint32
		warns    bool
	}{{timeout, 0, true}, {nil, 0, false}, {rejoiner.ErrForeignWAL, 2, true}, {timeout, 2, true}, {nil, 0, false}} {
		was, _ := a.snapshot()
		a.recordArchiveCheck(&was, c.result)
		if s, _ := a.snapshot(); s.foreignWALOn != c.timeline || (s.foreignWALProblem != "") != c.warns {
			t.Errorf("check %d: timeline %d, problem %q", i, s.foreignWALOn, s.foreignWALProblem)
		}
	}
}

func TestArchiveIsNotCheckedBetweenPromotionAndPublication(t *testing.T) {
	for timeline, want := range map[uint32]uint32{1: 1, 2: 0} {
		s := state{active: true, verified: true, orderedAt: time.Now(), timeout: time.Second}
		s.order.Coordinator, s.order.Timeline = true, 1
		s.server.writable, s.server.ready, s.server.timeline = true, true, timeline
		if got := s.knownTimeline(s.orderedAt); got != want {
			t.Errorf("a leader of timeline %d checks timeline %d, want %d", timeline, got, want)
		}
	}
}
