package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestReusedTimelineNumber(t *testing.T) {
	for _, branch := range []lsn.LSN{500, 520} {
		c := newHealthyFakeCluster(t)
		c.failNode(0)
		c.failNode(2)
		c.sampleLeader(1, 2, 800, 500)
		first := c.board.View().Nodes[1].Position
		c.failNode(1)
		c.sampleFollower(2, 1, branch)
		c.sampleLeader(2, 2, 9000, branch)
		v := c.board.View()
		if branch != 500 { // another history under the same number counts as a second claim
			c.expectView("no leader: down down superseded")
			continue
		}
		c.expectView("leader 2: down down usable")
		second := v.Nodes[2].Position
		if v.History.Contains(first) || !v.History.Contains(second) || !v.History.Contains(lsn.Position{Timeline: 1, LSN: 500}) {
			t.Errorf("branch %v: the history %v confuses %v and %v", branch, v.History, first, second)
		}
		if v.TimelineNumber(second.Timeline) != 2 || v.TimelineOfToken(2, c.now) != 2 || (&topology.View{History: v.NumberedHistory()}).TimelineOfToken(second.Timeline, c.now) != 2 {
			t.Errorf("branch %v: timeline %d is not mapped to 2", branch, second.Timeline)
		}
	}
}

func TestTimelineNumberReusedAtOneAddress(t *testing.T) {
	for name, c := range map[string]struct {
		replayed, branch lsn.LSN // as a follower on timeline 1, and as the leader afterwards
		streams, lost    bool
	}{
		"rebuilt":                                {500, 500, false, true},
		"rebuilt from a lagging follower":        {480, 480, false, true},
		"rebuilt from a follower that was ahead": {520, 520, true, true},
		"recovered before a checkpoint":          {800, 500, false, false},
	} {
		f := newHealthyFakeCluster(t)
		f.failNode(0)
		f.failNode(2)
		f.sampleLeader(1, 2, 800, 500)
		first := f.board.View().Nodes[1].Position
		f.failNode(1)
		f.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: c.replayed}, timelineFromReceiver: c.streams})
		for range 2 {
			f.sampleLeader(1, 2, 9000, c.branch)
			if v := f.board.View(); v.Leader != 1 || v.History.Contains(first) == c.lost || !v.History.Contains(v.Nodes[1].Position) || v.Reuses > 1 {
				t.Errorf("%s: leader %d with the history %v, after %d reuses", name, v.Leader, v.History, v.Reuses)
			}
		}
	}
}

func TestReusedTimelineNumberAsAnAncestor(t *testing.T) {
	ends := []lsn.LSN{500, 9000, 9100}
	for _, c := range []struct {
		latest, own uint32 // the timeline of the last leader, and the first on which the other server is a primary
		rejoined    bool
	}{{2, 0, true}, {2, 2, false}, {2, 2, true}, {1, 1, false}, {3, 2, false}} {
		f := newHealthyFakeCluster(t)
		lead := func(node int, timeline uint32, at lsn.LSN) {
			f.board.Update(func(v *topology.View) {
				f.builder.applyLeaderDecision(v, Ruling{Epoch: uint64(timeline) + 1, Leader: v.Nodes[node].Address, Timeline: timeline})
			})
			f.sampleLeader(node, timeline, at, ends[:timeline-1]...)
		}
		f.failNode(2)
		lead(0, 1, 500)
		written := f.board.View().Nodes[0].Position
		if c.latest > 1 {
			f.failNode(0)
			lead(1, 2, 800)
			written = f.board.View().Nodes[1].Position
		}
		if c.latest > 2 {
			lead(1, 3, 9050)
		}
		if c.own != 0 {
			f.sampleLeader(2, c.own, 700, ends[:c.own-1]...)
		}
		for range 3 {
			f.applySample(2, sample{position: written, received: written.LSN, timelineFromReceiver: true, hasWALSource: c.rejoined})
		}
		f.failNode(0)
		f.failNode(1)
		f.sampleLeader(2, c.latest+1, 9500, ends[:c.latest]...)
		lead(2, c.latest+1, 9500)
		f.expectView("leader 2: down down usable")
		if h := f.board.View().History; h.Contains(written) != c.rejoined || c.own != 1 && !h.Contains(lsn.Position{Timeline: 1, LSN: 500}) {
			t.Errorf("%+v: the history is %v", c, h)
		}
		f.board.Update(func(v *topology.View) { v.Nodes[2].Run = 1 })
		w := &Watcher{board: f.board}
		if v := f.board.View(); !w.Watches(2, servers.Identity{Physical: &servers.Physical{System: v.System, Timeline: c.latest + 1}}) {
			t.Errorf("%+v: a replication connection to the leader is refused", c)
		}
	}
}
