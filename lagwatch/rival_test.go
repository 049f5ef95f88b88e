package lagwatch

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func newHealthyFakeCluster(t *testing.T) *fakeCluster {
	c := newFakeCluster(t, 3, lagLimits{})
	for range 2 {
		c.sampleLeader(0, 1, 500)
		c.sampleFollower(1, 1, 500)
		c.sampleFollower(2, 1, 500)
	}
	c.expectView("leader 0: usable usable usable")
	return c
}

// sampleLeaderUntilDecided applies the samples of an idle node 0 that begin and end a suspension.
func (c *fakeCluster) sampleLeaderUntilDecided() {
	for range 3 {
		c.sampleLeader(0, 1, 500)
	}
}

func TestHealthyLeaderIsKeptUnlessTheRivalHasItsCommits(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.sampleLeader(2, 2, 9000, 300)
	c.sampleLeader(0, 1, 500)
	c.expectView("leader 0: usable usable superseded")
	c.failNode(0) // a restart
	c.sampleLeader(2, 2, 9000, 300)
	c.sampleLeader(0, 1, 500)
	c.expectView("leader 0: usable usable superseded")
	c.failNode(0)
	c.now += topology.Instant(restartGrace)
	c.builder.nodes[1].hasWALSource, c.builder.nodes[1].upstream = true, upstreamReport{host: "alias-of-n0", port: "5432"}
	c.sampleLeader(2, 2, 9000, 300)
	if c.board.View().Leader != topology.NoLeader {
		t.Fatal("the rival leads, although a follower still streams from the leader")
	}
	c.builder.nodes[1].upstream.host = "n2"
	c.sampleLeader(2, 2, 9000, 300)
	c.expectView("leader 2: down diverged usable")
	if c.board.View().Nodes[2].HadEveryCommit {
		t.Error("other proxies would follow to a server that lacks commits")
	}

	c = newHealthyFakeCluster(t)
	c.sampleLeader(2, 2, 9000, 500)
	c.sampleLeaderUntilDecided()
	c.expectView("leader 2: superseded usable usable")
	if !c.board.View().Nodes[2].HadEveryCommit {
		t.Error("other proxies would not follow")
	}
}

func TestLeaderIsSampledAgainBeforeARivalReplacesIt(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.sampleLeader(2, 2, 9000, 500)
	c.expectView("leader 0: usable usable superseded")
	first := c.now
	c.sampleLeader(0, 1, 600)
	c.sampleLeader(2, 2, 9000, 500)
	c.expectView("leader 0: usable usable superseded")
	if since := c.builder.nodes[2].primarySince; since != first {
		t.Errorf("the rival is a primary since %v, want %v", since, first)
	}
}

func TestRivalReplacesAnUnsampledLeaderIfItHasTheAcknowledgedCommits(t *testing.T) {
	for acknowledged, want := range map[lsn.LSN]string{600: "leader 2: superseded usable usable", 601: "leader 0: usable usable superseded"} {
		c := newHealthyFakeCluster(t)
		c.builder.acknowledged = func() []lsn.Position { return []lsn.Position{{Timeline: 1, LSN: acknowledged}} }
		c.sampleLeader(2, 2, 9000, 600) // the leader has written since its last sample
		for range 2 {                   // the wait for a sample, and the suspension
			c.now += topology.Instant(restartGrace)
			c.sampleLeader(2, 2, 9000, 600)
		}
		c.expectView(want)
		if c.board.View().Nodes[2].HadEveryCommit {
			t.Error("other proxies would follow, although this one does not know their commits")
		}
	}
}

func TestDisputeEndsWhenTheEarlierLeaderIsRejoined(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.failNode(0)
	c.sampleLeader(2, 2, 9000, 300)
	c.sampleLeader(1, 2, 600, 500)
	c.failNode(2)
	c.expectView("no leader: down superseded down")
	first := c.board.View().History.Timeline
	follow := func(branch lsn.LSN) {
		c.applySample(2, sample{position: lsn.Position{Timeline: 2, LSN: 600}, history: lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: branch}}}})
	}
	if follow(300); c.board.View().Leader != topology.NoLeader {
		t.Error("the dispute has ended while the earlier leader recovers")
	}
	follow(500)
	if v := c.board.View(); v.Leader != 1 || v.History.Contains(lsn.Position{Timeline: first, LSN: 550}) {
		t.Errorf("leader %d, with the history %v", v.Leader, v.History)
	}
}

func TestRebuiltRivalIsForgotten(t *testing.T) {
	for want, failOver := range map[string]func(c *fakeCluster){
		"no leader: superseded down unknown": func(c *fakeCluster) {
			c.failNode(1)
			c.applySample(2, sample{position: lsn.Position{Timeline: 2, LSN: 600}, received: 600, hasWALSource: true, timelineFromReceiver: true})
		},
		"leader 2: down diverged usable": func(c *fakeCluster) {
			c.failNode(0)
			c.sampleLeader(2, 2, 9000, 400)
		},
	} {
		c := newHealthyFakeCluster(t)
		c.sampleLeader(2, 2, 9000, 300)
		c.sampleLeader(0, 1, 500)
		c.sampleFollower(2, 1, 500)
		failOver(c)
		c.expectView(want)
	}
}

func TestStoppedRivalHidesNoFailover(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.sampleLeader(2, 2, 9000, 300)
	c.failNode(2)
	for _, step := range []struct {
		at     lsn.LSN
		leader int
	}{{600, 0}, {600, 0}, {700, topology.NoLeader}} {
		c.applySample(1, sample{position: lsn.Position{Timeline: 2, LSN: step.at}, received: step.at, hasWALSource: true, timelineFromReceiver: true})
		if got := c.board.View().Leader; got != step.leader {
			t.Errorf("%+v: the leader is %d", step, got)
		}
	}
}

func TestLeaderIsKeptBesideACopyWhileItsFollowerIsDown(t *testing.T) {
	for streamed, leader := range map[bool]int{true: 0, false: 2} {
		c := newHealthyFakeCluster(t)
		c.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: 500}, received: 500, hasWALSource: streamed})
		c.sampleLeader(0, 1, 500)
		c.failNode(1)
		c.sampleLeader(2, 2, 9000, 8000)
		c.sampleLeaderUntilDecided()
		if got := c.board.View().Leader; got != leader {
			t.Errorf("streamed %v: the leader is %d, want %d", streamed, got, leader)
		}
	}
}

func TestDoubtOutlastsProgressAheadOfTheLeader(t *testing.T) {
	for flushed, want := range map[lsn.LSN]bool{500: true, 950: false} {
		d := doubt{active: true, wasAhead: true}
		for _, at := range []lsn.LSN{900, 1000} {
			d.update(&sample{run: 1, position: lsn.Position{Timeline: 1, LSN: at}, hasWALSource: true}, flushed)
		}
		if d.wasAhead != want {
			t.Errorf("with the leader at %v: %+v", flushed, d)
		}
	}
}

func TestServerThatAcceptedWritesWithoutALeaderServesNoReads(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.builder.ruling = &Ruling{Epoch: 1, Timeline: 1, Promotes: true} // a failover is under way
	c.failNode(0)
	c.sampleLeader(2, 1, 9000)
	c.sampleFollower(1, 1, 500)
	c.sampleFollower(2, 1, 9000)
	c.expectView("no leader: down usable unknown")
}

func TestLeaderIsKeptWhileAFollowerReceivesItsWAL(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.failNode(0)
	c.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: 600}, received: 600, hasWALSource: true, timelineFromReceiver: true})
	c.sampleLeader(2, 2, 9000, 300)
	c.expectView("no leader: down usable superseded")
	c.now += topology.Instant(restartGrace)
	c.sampleLeader(2, 2, 9000, 300)
	c.expectView("leader 2: down diverged usable")
}

func TestFollowerThatReadsTheArchiveDoesNotFollowARival(t *testing.T) {
	for received, leader := range map[lsn.LSN]int{0: 0, 9000: 2} {
		c := newHealthyFakeCluster(t)
		c.failNode(1)
		c.sampleLeader(2, 2, 9000, 300)
		for _, want := range []int{0, leader} { // the first sample may show a refused connection
			c.applySample(1, sample{position: lsn.Position{Timeline: 2, LSN: 9000}, received: received, hasWALSource: true})
			c.sampleLeaderUntilDecided()
			if got := c.board.View().Leader; got != want {
				t.Errorf("received %v: leader %d, want %d", received, got, want)
			}
		}
	}
}

func TestFollowerOnATimelineFromTheArchiveDoesNotSupersedeTheLeader(t *testing.T) {
	c := newHealthyFakeCluster(t)
	c.builder.nodes[1].hasWALSource = true
	c.sampleFollower(2, 2, 9000)
	c.expectView("leader 0: usable usable diverged")
	c.failNode(0) // a restart
	c.failNode(1)
	c.sampleFollower(2, 2, 9000)
	c.sampleLeader(0, 1, 500)
	c.expectView("leader 0: usable down diverged")
	c.sampleFollower(2, 2, 9100) // some primary sends it WAL
	c.expectView("no leader: superseded down diverged")
}

// Node 0 leads and node 3 follows it, while node 2 streams timeline 2 from node 1.
func TestFollowedLeaderWaitsWhileAFollowerStreamsFromAnUnseenServer(t *testing.T) {
	for name, c := range map[string]struct {
		before, after func(*fakeCluster)
		want          int
	}{
		"it stays unreachable":    {want: topology.NoLeader},
		"it has every commit":     {after: func(c *fakeCluster) { c.sampleLeader(1, 2, 9200, 500); c.sampleLeaderUntilDecided() }, want: 1},
		"it lacks commits":        {after: func(c *fakeCluster) { c.sampleLeader(1, 2, 9200, 300); c.sampleLeader(0, 1, 500) }, want: topology.NoLeader},
		"its follower is stopped": {after: func(c *fakeCluster) { c.failNode(2) }, want: 0},
		"it answers, and both are stopped": {after: func(c *fakeCluster) {
			c.sampleLeader(1, 2, 9200, 300)
			c.sampleLeader(0, 1, 500)
			c.failNode(1)
			c.failNode(2)
		}, want: 0},
		"it answers, and the old servers are stopped": {after: func(c *fakeCluster) {
			c.sampleLeader(1, 2, 9200, 300)
			c.sampleLeader(0, 1, 500)
			c.failNode(0)
			c.failNode(3)
		}, want: 1},
		"its follower is promoted": {after: func(c *fakeCluster) { c.sampleLeader(2, 3, 9300, 300, 9200); c.sampleLeader(0, 1, 500) }, want: topology.NoLeader},
		"it answers, and restarts as a follower": {after: func(c *fakeCluster) {
			c.sampleLeader(1, 2, 9200, 300)
			c.sampleLeader(0, 1, 500)
			c.sampleFollower(1, 2, 9200)
		}, want: topology.NoLeader},
		"the node was a follower": {after: func(c *fakeCluster) { c.sampleFollower(1, 1, 500) }, want: 0},
		"it returns after both were stopped": {after: func(c *fakeCluster) {
			c.failNode(2)
			c.sampleLeader(1, 2, 9200, 300)
			c.sampleLeader(0, 1, 500)
		}, want: 0},
		"it was passed over earlier": {before: func(c *fakeCluster) { c.sampleLeader(1, 2, 9000, 300); c.sampleLeader(0, 1, 500) }, want: 0},
	} {
		f := newFakeCluster(t, 4, lagLimits{})
		f.sampleLeader(0, 1, 500)
		for id := 1; id < 4; id++ {
			f.sampleReceiver(id, 1, 500, true)
		}
		if c.before != nil {
			c.before(f)
		}
		epoch := f.board.View().Epoch
		f.failNode(1)
		for _, at := range []lsn.LSN{9000, 9100, 9200} {
			f.sampleReceiver(2, 2, at, true)
		}
		if v := f.board.View(); (v.Epoch != epoch) != (v.Leader == topology.NoLeader) {
			t.Errorf("%s: with leader %d, the epoch went from %d to %d", name, v.Leader, epoch, v.Epoch)
		}
		if c.after != nil {
			c.after(f)
		}
		if got := f.board.View().Leader; got != c.want {
			t.Errorf("%s: leader %d, want %d", name, got, c.want)
		}
	}
}

func TestStartingProxyDoesNotChooseBetweenTwoFollowedTimelines(t *testing.T) {
	for _, streams := range []bool{true, false} {
		for _, reachable := range []bool{true, false} {
			c := newFakeCluster(t, 4, lagLimits{})
			c.builder.initialTimeline = Timeline{ourSystem, 1}
			c.sampleLeader(0, 1, 500)
			c.sampleReceiver(3, 1, 500, true)
			c.sampleReceiver(2, 2, 9000, streams)
			if reachable {
				c.sampleLeader(1, 2, 9000, 300)
			} else {
				c.failNode(1)
			}
			if got := c.board.View().Leader; (got == topology.NoLeader) != streams || got > 0 {
				t.Errorf("streams %t, reachable %t: leader %d", streams, reachable, got)
			}
		}
	}
}

func TestUnexplainedTimelineEndsTransactionsOnlyWhileANodeIsDown(t *testing.T) {
	for _, down := range []bool{true, false} {
		c := newHealthyFakeCluster(t)
		epoch := c.board.View().Epoch
		if c.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: 500}}); down {
			c.failNode(1)
		}
		c.applySample(2, sample{position: lsn.Position{Timeline: 2, LSN: 9000}})
		if v := c.board.View(); v.Leader != topology.NoLeader || (v.Epoch != epoch) != down {
			t.Errorf("a node is down: %t: leader %d, epoch %d after %d", down, v.Leader, v.Epoch, epoch)
		}
	}
}

// Such a follower may belong to a new leader that is down, until something else explains its timeline.
func TestLeaderWaitsWhileAFollowersTimelineIsUnexplained(t *testing.T) {
	for want, explain := range map[string]func(c *fakeCluster){
		"no leader: superseded down down":  func(c *fakeCluster) { c.failNode(2) },
		"leader 0: usable down superseded": func(c *fakeCluster) { c.sampleLeader(2, 2, 9000, 300) },
		"leader 2: superseded down usable": func(c *fakeCluster) { c.sampleLeader(2, 2, 9000, 500); c.sampleLeaderUntilDecided() },
		"leader 0: usable usable unknown": func(c *fakeCluster) {
			for range 3 {
				c.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: 500}, received: 500, hasWALSource: true})
				c.sampleLeader(0, 1, 500)
			}
		},
	} {
		c := newHealthyFakeCluster(t)
		c.failNode(1)
		c.applySample(2, sample{position: lsn.Position{Timeline: 2, LSN: 9000}})
		c.expectView("no leader: superseded down unknown")
		explain(c)
		c.expectView(want)
	}
}

func TestRestartedProxyDoesNotMoveToARival(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.builder.initialTimeline = Timeline{ourSystem, 1}
	c.sampleLeader(1, 2, 9000, 300)
	c.sampleLeader(0, 1, 500)
	c.expectView("no leader: superseded superseded")
	c.failNode(1)
	c.expectView("leader 0: usable down")
}

func TestRestartedProxyWaitsForALeaderThatHasAFollower(t *testing.T) {
	for streams, want := range map[bool]int{true: topology.NoLeader, false: 2} {
		c := newFakeCluster(t, 3, lagLimits{})
		c.builder.initialTimeline = Timeline{ourSystem, 1}
		c.failNode(0)
		c.sampleReceiver(1, 1, 500, streams)
		c.sampleLeader(2, 2, 9000, 300)
		if v := c.board.View(); v.Leader != want || v.Nodes[2].HadEveryCommit {
			t.Fatalf("streaming %v: %+v", streams, v)
		}
		if c.sampleLeader(0, 1, 500); streams {
			c.sampleFollower(1, 1, 500)
			c.expectView("leader 0: usable usable superseded")
		}
	}
}

func TestStartingProxyWaitsOnlyForALeaderWithMoreWAL(t *testing.T) {
	for name, c := range map[string]struct {
		upstream      string
		branch        lsn.LSN
		rivalFollowed bool
		want          int
	}{
		"a follower of the leader":   {"n0", 300, false, topology.NoLeader},
		"both have a follower":       {"n0", 300, true, topology.NoLeader},
		"an unknown upstream":        {"alias", 300, false, topology.NoLeader},
		"a cascade":                  {"n1", 300, false, 2},
		"the rival has the same WAL": {"alias", 500, false, 2},
	} {
		for _, memory := range []Timeline{{}, {ourSystem, 1}} {
			f := newFakeCluster(t, 4, lagLimits{})
			f.builder.initialTimeline = memory
			f.failNode(0)
			f.applySample(3, sample{
				position: lsn.Position{Timeline: 1, LSN: 500}, received: 500,
				timelineFromReceiver: true, hasWALSource: true, upstream: upstreamReport{host: c.upstream, port: "5432"},
			})
			if c.rivalFollowed {
				f.sampleReceiver(1, 2, 9000, true)
			} else {
				f.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: 500}})
			}
			f.sampleLeader(2, 2, 9000, c.branch)
			if got := f.board.View().Leader; got != c.want {
				t.Errorf("%s, memory %v: leader %d, want %d", name, memory, got, c.want)
			}
		}
	}
}

func TestStartingProxyGivesUpALeaderOnlyForAFollowerThatStreams(t *testing.T) {
	for _, memory := range []Timeline{{}, {ourSystem, 1}} {
		for name, c := range map[string]struct {
			hasReceiver bool
			next        lsn.LSN
			after       time.Duration
			want        int
		}{
			"no receiver":        {false, 400, time.Minute, 0},
			"a refused receiver": {true, 400, 0, 0},
			"an idle stream":     {true, 400, time.Second, topology.NoLeader},
			"it streams":         {true, 450, 0, topology.NoLeader},
		} {
			f := newFakeCluster(t, 3, lagLimits{})
			f.builder.initialTimeline = memory
			f.failNode(0)
			f.applySample(1, sample{position: lsn.Position{Timeline: 1, LSN: 500}})
			for _, at := range []lsn.LSN{400, c.next} {
				f.applySample(2, sample{position: lsn.Position{Timeline: 2, LSN: at}, timelineFromReceiver: c.hasReceiver})
				f.now += topology.Instant(c.after)
			}
			if f.sampleLeader(0, 1, 500); f.board.View().Leader != topology.NoLeader {
				t.Errorf("%s, memory %v: it leads without a follower", name, memory)
			}
			f.sampleReceiver(1, 1, 500, true)
			if got := f.board.View().Leader; got != c.want {
				t.Errorf("%s, memory %v: leader %d, want %d", name, memory, got, c.want)
			}
		}
	}
}

func TestFollowerWithATimelineOfItsOwnServesNoReads(t *testing.T) {
	for _, seenAsPrimary := range []bool{true, false} {
		c := newHealthyFakeCluster(t)
		c.board.Update(func(v *topology.View) { c.builder.applyLeaderDecision(v, Ruling{Epoch: 2, Timeline: 1}) })
		c.failNode(0)
		at := lsn.LSN(9000)
		if seenAsPrimary {
			at = 550
			c.sampleLeader(2, 2, at, 500)
		}
		c.failNode(2)
		c.board.Update(func(v *topology.View) {
			c.builder.applyLeaderDecision(v, Ruling{Epoch: 3, Leader: "n1:5432", Timeline: 2})
		})
		for range 3 {
			c.sampleLeader(1, 2, 600, 500)
			c.sampleFollower(2, 2, at)
		}
		c.expectView("leader 1: down usable unknown")
	}
}
