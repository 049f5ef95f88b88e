package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestRestoredLeaderIsNotUsedIfAFailoverCanReplaceIt(t *testing.T) {
	for _, s := range []struct {
		promotes  bool
		restartAt lsn.LSN
		leader    int
	}{{true, 300, topology.NoLeader}, {true, 500, 0}, {false, 300, 0}} {
		c := newHealthyFakeCluster(t)
		c.board.Update(func(v *topology.View) {
			c.builder.applyLeaderDecision(v, Ruling{Epoch: 2, Leader: "n0:5432", Timeline: 1, Promotes: s.promotes})
		})
		c.failNode(0)
		c.sampleLeaderRun(1, s.restartAt, 0)
		c.sampleLeaderRun(1, 9000, 0) // direct clients have written since
		if v := c.board.View(); v.Leader != s.leader || v.Nodes[0].Regressed != (s.leader != 0) {
			t.Errorf("%+v: leader %d, %s", s, v.Leader, v.Nodes[0].Detail)
		}
	}
}

func TestRestoreIsSeenAfterTheServerWasSomethingElse(t *testing.T) {
	at := lsn.Position{Timeline: 1, LSN: 300}
	for name, between := range map[string]sample{"a follower": {run: 1, position: at}, "another cluster": {run: 1, position: at, leader: true, system: ourSystem + 1}} {
		for restartAt, leader := range map[lsn.LSN]int{300: topology.NoLeader, 500: 0} {
			c := newHealthyFakeCluster(t)
			c.builder.ruling = &Ruling{Epoch: 1, Leader: "n0:5432", Timeline: 1, Promotes: true}
			c.applySample(0, between)
			if c.sampleLeaderRun(2, restartAt, 0); c.board.View().Leader != leader {
				t.Errorf("%s, and then a primary at %v: the leader is %d", name, restartAt, c.board.View().Leader)
			}
		}
	}
}

func (c *fakeCluster) sampleLeaderRun(run int64, flushed, checkpoint lsn.LSN) {
	c.applySample(0, sample{
		leader: true, run: run, position: lsn.Position{Timeline: 1, LSN: flushed}, received: flushed, checkpoint: checkpoint, history: lsn.History{Timeline: 1},
	})
}

func TestCheckpointShowsARestore(t *testing.T) {
	for name, s := range map[string]struct {
		run        int64
		checkpoint lsn.LSN
		restored   bool
	}{"restored": {1, 300, true}, "restarted": {1, 500, false}, "only its address was ambiguous": {0, 300, false}} {
		c := newHealthyFakeCluster(t)
		c.board.Update(func(v *topology.View) {
			c.builder.applyLeaderDecision(v, Ruling{Epoch: 2, Leader: "n0:5432", Timeline: 1, Promotes: true})
		})
		c.failNode(0)
		c.builder.nodes[0].run = -1
		c.sampleLeaderRun(s.run, 9000, s.checkpoint)
		if got := c.board.View().Nodes[0].Regressed; got != s.restored {
			t.Errorf("%s: regressed is %v", name, got)
		}
		c.sampleFollower(0, 1, 9000)
		if got := c.builder.nodes[0].doubt.active; got != s.restored {
			t.Errorf("%s: as a follower, doubt is %v", name, got)
		}
	}
}

func TestDoubtOutlastsEqualLSNsAtASegmentBoundary(t *testing.T) {
	for at, remains := range map[lsn.LSN]bool{1 << 24: true, 1<<24 + 160: false} {
		d := doubt{active: true}
		if d.update(&sample{run: 1, hasWALSource: true, segmentSize: 1 << 24, position: lsn.Position{LSN: at}}, at); d.active != remains {
			t.Errorf("at %v: %+v", at, d)
		}
	}
}

func TestFollowerIsNotAheadOfALeaderThatFlushesASwitch(t *testing.T) {
	for inserted, ahead := range map[lsn.LSN]bool{500: true, 1 << 24: false} {
		at := lsn.Position{Timeline: 1, LSN: 1 << 24}
		follower := nodeRecord{up: true, earlier: at, sample: sample{begun: 1, position: at}}
		leader := nodeRecord{sample: sample{begun: 2, leader: true, position: lsn.Position{Timeline: 1, LSN: inserted}, received: 500}}
		if follower.isAheadOf(&leader) != ahead {
			t.Errorf("insert LSN %v: want ahead = %v", inserted, ahead)
		}
	}
}
