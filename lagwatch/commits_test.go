package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestCommits(t *testing.T) {
	const commits, inserted = 1000, 20000
	before := sample{
		leader: true, connOpenedAt: 1, position: lsn.Position{Timeline: 1, LSN: 1500}, received: 900, commits: commits,
		snapshot: topology.Snapshot{Xmax: 10, Running: []uint64{7}},
	}
	for name, c := range map[string]struct {
		change func(*sample)
		want   lsn.LSN
	}{
		"only open transactions have written": {func(*sample) {}, commits},
		"a follower may have more":            {func(s *sample) { s.received = 1200 }, 1200},
		"flushed to the end of a page":        {func(s *sample) { s.received = blockSize }, inserted},
		"a young transaction has ended":       {func(s *sample) { s.snapshot.Xmax++ }, inserted},
		"an old one has":                      {func(s *sample) { s.snapshot.Running = nil }, inserted},
		"the nudge has ended":                 {func(s *sample) { s.snapshot.Xmax, s.lastNudge.xid, s.received = 11, 10, 1200 }, 1200},
		"the nudge, beside an open transaction": {func(s *sample) {
			s.snapshot, s.lastNudge.xid, s.received = topology.Snapshot{Xmax: 12, Running: []uint64{7, 10}}, 11, 1200
		}, 1200},
		"the nudge and an earlier transaction": {func(s *sample) { s.snapshot.Xmax, s.lastNudge.xid = 12, 11 }, inserted},
		"the nudge and a later transaction":    {func(s *sample) { s.snapshot.Xmax, s.lastNudge.xid = 12, 10 }, inserted},
		"the nudge and an old transaction":     {func(s *sample) { s.snapshot, s.lastNudge.xid = topology.Snapshot{Xmax: 11}, 10 }, inserted},
		"a nudge of another server":            {func(s *sample) { s.snapshot.Xmax, s.lastNudge = 11, transactionID{1, 10} }, inserted},
		"the server may have restarted":        {func(s *sample) { s.connOpenedAt++ }, inserted},
		"another timeline":                     {func(s *sample) { s.position.Timeline++ }, inserted},
	} {
		s := before
		s.position.LSN = inserted
		c.change(&s)
		if got := s.latestCommitLSN(&before); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
