package lagwatch

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	ourSystem   = 7001
	otherSystem = 7002
)

// fakeCluster feeds made-up samples to a viewBuilder, as the nodes' tasks would.
type fakeCluster struct {
	t       interface{ Fatalf(string, ...any) }
	builder *viewBuilder
	board   *topology.Board
	now     topology.Instant
}

func newFakeCluster(t interface{ Fatalf(string, ...any) }, nodes int, l lagLimits) *fakeCluster {
	addresses := make([]string, nodes)
	for i := range addresses {
		addresses[i] = fmt.Sprintf("n%d:5432", i)
	}
	return &fakeCluster{t: t, builder: newViewBuilder(nodes, l, flushHistory{}), board: topology.NewBoard(addresses), now: ms}
}

func (c *fakeCluster) applySample(id int, s sample) {
	c.now += 10 * ms
	s.begun, s.connOpenedAt, s.segmentSize = c.now, ms, 16<<20
	if s.system == 0 {
		s.system = ourSystem
	}
	c.board.Update(func(v *topology.View) { c.builder.applySample(v, id, s) })
}

// sampleLeader applies a sample in which node id leads timeline at LSN l. ends are the switch
// points of the earlier timelines.
func (c *fakeCluster) sampleLeader(id int, timeline uint32, l lsn.LSN, ends ...lsn.LSN) {
	h := lsn.History{Timeline: timeline}
	for i, end := range ends {
		h.Ancestors = append(h.Ancestors, lsn.Switch{Timeline: uint32(i + 1), End: end})
	}
	c.applySample(id, sample{leader: true, position: lsn.Position{Timeline: timeline, LSN: l}, received: l, history: h})
}

// sampleFollower applies a sample in which follower id has received and replayed WAL up to l.
func (c *fakeCluster) sampleFollower(id int, timeline uint32, l lsn.LSN) {
	c.applySample(id, sample{position: lsn.Position{Timeline: timeline, LSN: l}, received: l, timelineFromReceiver: true})
}

// sampleReceiver is like sampleFollower, but also says whether the follower's WAL receiver is connected.
func (c *fakeCluster) sampleReceiver(id int, timeline uint32, l lsn.LSN, streams bool) {
	c.applySample(id, sample{position: lsn.Position{Timeline: timeline, LSN: l}, received: l, timelineFromReceiver: streams, hasWALSource: streams})
}

func (c *fakeCluster) failNode(id int) {
	c.now += 10 * ms
	c.board.Update(func(v *topology.View) { c.builder.applyFailure(v, id, failure{detail: "connection refused"}) })
}

// expectView fails the test unless the View's leader and states match want, such as "leader 1:
// superseded usable down".
func (c *fakeCluster) expectView(want string) {
	if h, ok := c.t.(*testing.T); ok {
		h.Helper()
	}
	if got := summarizeView(c.board.View()); got != want {
		c.t.Fatalf("the view is %q, want %q\n%+v", got, want, c.board.View())
	}
}

func summarizeView(v *topology.View) string {
	var states []string
	for _, n := range v.Nodes {
		states = append(states, n.State.String())
	}
	leader := "no leader"
	if v.Leader != topology.NoLeader {
		leader = fmt.Sprintf("leader %d", v.Leader)
	}
	return leader + ": " + strings.Join(states, " ")
}

func TestNoLeaderBeforeAllNodesAreChecked(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	c.sampleLeader(0, 1, 900) // a former leader responds first
	c.expectView("no leader: unknown unknown unknown")
	c.sampleFollower(2, 2, 300)
	c.expectView("no leader: unknown unknown unknown")
	c.sampleLeader(1, 2, 300, 200)
	// Node 2 stays Unknown, because it was sampled before a leader was known.
	c.expectView("leader 1: superseded usable unknown")
	c.sampleFollower(2, 2, 300)
	c.expectView("leader 1: superseded usable usable")
}

func TestFailedNodeCountsAsChecked(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.failNode(1)
	c.sampleLeader(0, 1, 100)
	c.expectView("leader 0: usable down")
	if v := c.board.View(); v.System != ourSystem || v.Segment != 16<<20 || v.History.Timeline != 1 {
		t.Errorf("system, segment and history are %d, %d, %v", v.System, v.Segment, v.History)
	}
}

func TestLeaderFailsAndAFollowerIsPromoted(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 400)
	c.sampleFollower(2, 1, 300)
	c.sampleFollower(1, 1, 400)
	c.expectView("leader 0: usable usable usable")

	c.failNode(0)
	c.expectView("no leader: down usable usable")
	if n := c.board.View().Nodes[0]; !n.Position.IsZero() || n.Sampled != 0 || n.Watched != 0 {
		t.Errorf("of a node that is down is known %+v", n)
	}
	c.sampleFollower(2, 1, 350)
	c.expectView("no leader: down usable usable")

	c.sampleLeader(1, 2, 410, 400)
	c.expectView("leader 1: down usable usable")
	v := c.board.View()
	if !v.History.Contains(lsn.Position{Timeline: 1, LSN: 400}) || v.History.Contains(lsn.Position{Timeline: 1, LSN: 401}) {
		t.Errorf("the history is %v", v.History)
	}

	// The former leader returns, still claiming to lead, with more WAL than the new leader.
	c.sampleLeader(0, 1, 9000)
	c.expectView("leader 1: superseded usable usable")
	if got := c.board.View().Nodes[0].Detail; got != "runs as a primary on timeline 1, but the newer timeline 2 exists" {
		t.Errorf("the old leader is superseded because it %s", got)
	}
	// The former leader stays Superseded while the new leader is unreachable.
	c.failNode(1)
	c.expectView("no leader: superseded down usable")
	c.sampleLeader(0, 1, 9900)
	c.expectView("no leader: superseded down usable")
	// After a rewind, the former leader is a usable follower.
	c.sampleLeader(1, 2, 500, 400)
	c.sampleFollower(0, 2, 500)
	c.expectView("leader 1: usable usable usable")
}

// Transactions finish while there is no leader, as in a switchover. With an earlier timeline they would count as lost.
func TestLateCommitHasTheLastTimelineOfItsLeader(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.sampleFollower(1, 1, 100)
	ends := []lsn.LSN{}
	for i, node := range []int{0, 0, 0, 1, 1, 0} {
		timeline, at := uint32(i+1), lsn.LSN(500*(i+1))
		c.sampleLeader(node, timeline, at, ends...)
		c.sampleLeader(node, timeline, at+10, ends...)
		c.failNode(node)
		if got := c.board.View().TimelineOf(node); got != timeline {
			t.Errorf("node %d has led timeline %d, got %d", node, timeline, got)
		}
		ends = append(ends, at+10)
	}
}

func TestFollowerReportsNewerTimeline(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 400)
	c.sampleFollower(1, 2, 450) // timeline 2 belongs to a leader that is not configured
	c.expectView("no leader: superseded diverged")
	c.sampleLeader(0, 1, 600)
	c.expectView("no leader: superseded diverged")
}

func TestDivergedFollowers(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.sampleLeader(0, 2, 500, 400)
	for _, s := range []struct {
		timeline     uint32
		at, received lsn.LSN
		want         topology.State
		why          string
	}{
		{2, 490, 495, topology.Usable, "on the leader's timeline"},
		{1, 400, 400, topology.Usable, "on the ancestor, at its end"},
		{1, 401, 401, topology.Diverged, "has replayed what was lost"},
		{1, 390, 401, topology.Diverged, "may replay what was lost at any moment"},
		{1, 390, 0, topology.Usable, "has received nothing since it started"},
		{1, 390, 380, topology.Usable, "receives a segment again from its beginning"},
	} {
		c.applySample(1, sample{position: lsn.Position{Timeline: s.timeline, LSN: s.at}, received: s.received, timelineFromReceiver: true})
		n := c.board.View().Nodes[1]
		if n.State != s.want {
			t.Errorf("%s: %v (%s), want %v", s.why, n.State, n.Detail, s.want)
		}
		if n.Received != max(s.at, s.received) {
			t.Errorf("%s: received %v", s.why, n.Received)
		}
	}
}

// TestFollowerFindsItsLeader checks that a restarted follower, which reports the old timeline of
// its restartpoint until its WAL receiver connects, is not marked Diverged during the grace period.
func TestFollowerFindsItsLeader(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.sampleLeader(0, 2, 500, 400)
	started := sample{position: lsn.Position{Timeline: 1, LSN: 450}}
	c.applySample(1, started)
	c.expectView("leader 0: usable unknown")
	c.sampleFollower(1, 2, 450)
	c.expectView("leader 0: usable usable")

	c.failNode(1)
	c.now += topology.Instant(receiverGracePeriod)
	c.applySample(1, started)
	c.expectView("leader 0: usable diverged")
}

// TestApplyLoginError checks that a leader that refuses the watcher's login remains the leader
// unless it may have restarted, and that such a follower is Down.
func TestApplyLoginError(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	refused := func(id int) {
		c.now += 10 * ms
		c.board.Update(func(v *topology.View) { c.builder.applyLoginError(v, id, "too many clients") })
	}
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 500)
	refused(0)
	c.expectView("leader 0: usable usable")
	n := c.board.View().Nodes[0]
	if n.Detail != "too many clients" || n.Position.LSN != 500 {
		t.Errorf("a full leader is shown as %+v", n)
	}
	c.board.Update(func(v *topology.View) { c.builder.applyFailure(v, 0, failure{detail: "timeout", silentAt: c.now}) })
	c.expectView("no leader: down usable")
	refused(0)
	c.expectView("leader 0: usable usable")
	if n := c.board.View().Nodes[0]; n.Position.LSN != 500 || n.Silent != 0 {
		t.Errorf("a full leader that was slow is shown as %+v", n)
	}
	c.sampleLeader(0, 1, 600)
	if n := c.board.View().Nodes[0]; n.Detail != "too many clients" {
		t.Errorf("over the connection of before: %+v", n)
	}
	refused(1)
	c.expectView("leader 0: usable down")

	c.failNode(0) // connection refused, so the server may have restarted
	refused(0)
	c.expectView("no leader: down down")
	refused(0)
	c.expectView("no leader: down down")
}

func TestKnownSystemOutlastsAnEmptyClusterThatStartsFirst(t *testing.T) {
	for name, know := range map[string]func(b *viewBuilder){
		"memory":        func(b *viewBuilder) { b.initialTimeline = Timeline{ourSystem, 1} },
		"leader record": func(b *viewBuilder) { b.ruling = &Ruling{Epoch: 1, System: ourSystem, Leader: "n0:5432", Timeline: 1} },
		"control":       func(*viewBuilder) {},
	} {
		c := newFakeCluster(t, 3, lagLimits{})
		know(c.builder)
		c.failNode(1)
		c.failNode(2)
		c.applySample(0, sample{system: ourSystem + 1, position: lsn.Position{Timeline: 1, LSN: 500}, leader: true})
		if leader := c.board.View().Leader; (leader == 0) != (name == "control") {
			t.Errorf("%s: the leader is %d", name, leader)
		}
	}
}

func TestTwoLeadersOnOneTimeline(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 500)
	c.sampleFollower(2, 1, 500)
	c.sampleLeader(1, 1, 510) // node 1 has lost its standby.signal file
	c.expectView("no leader: superseded superseded usable")
	if got := c.board.View().Nodes[1].Detail; got != "more than one node runs as a primary on timeline 1" {
		t.Errorf("it is superseded because it is %s", got)
	}
	// The dispute continues when one claimant becomes unreachable.
	c.failNode(0)
	c.sampleLeader(1, 1, 520)
	c.expectView("no leader: down superseded usable")
	// The dispute also continues when that claimant returns.
	c.sampleLeader(0, 1, 520)
	c.expectView("no leader: superseded superseded usable")
	// The dispute ends when one claimant becomes a follower.
	c.sampleFollower(1, 1, 510)
	c.expectView("leader 0: usable unknown usable") // it has written WAL of its own
	// A dispute also ends when a node leads a newer timeline.
	c.sampleLeader(1, 1, 510)
	c.expectView("no leader: superseded superseded usable")
	c.sampleLeader(2, 2, 530, 500)
	c.expectView("leader 2: superseded superseded usable")
}

func TestLeaderMovesWithinATimeline(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{}) // simulates a data directory that is moved to another host
	c.failNode(1)
	c.sampleLeader(0, 1, 500)
	c.failNode(0)
	c.sampleLeader(1, 1, 510)
	c.expectView("leader 1: down usable")
}

func TestLeaderOfAnotherSystem(t *testing.T) {
	c := newFakeCluster(t, 4, lagLimits{})
	c.applySample(0, sample{system: otherSystem, leader: true, position: lsn.Position{Timeline: 3, LSN: 900}})
	c.sampleLeader(1, 1, 500)
	c.sampleFollower(2, 1, 500)
	c.sampleFollower(3, 1, 500)
	c.sampleFollower(2, 1, 500)
	c.expectView("leader 1: foreign usable usable usable")
	// While the cluster's leader is down, the foreign leader must not replace it or raise the
	// highest timeline.
	c.failNode(1)
	c.expectView("no leader: foreign down usable usable")
	c.sampleLeader(1, 1, 500)
	c.expectView("leader 1: foreign usable usable usable")
}

func TestSystemIsFixedOnceLeaderIsFound(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	c.sampleLeader(0, 1, 500)
	c.failNode(1)
	c.failNode(2)
	c.expectView("leader 0: usable down down")
	for _, id := range []int{1, 2} { // nodes of the other system are now the majority
		c.applySample(id, sample{system: otherSystem, position: lsn.Position{Timeline: 1, LSN: 500}})
	}
	c.expectView("leader 0: usable foreign foreign")
}

func TestSystemTieBreak(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.applySample(0, sample{system: otherSystem, position: lsn.Position{Timeline: 1, LSN: 500}})
	c.sampleLeader(1, 1, 500)
	c.expectView("leader 1: foreign usable")

	c = newFakeCluster(t, 2, lagLimits{})
	c.sampleLeader(0, 1, 500)
	c.applySample(1, sample{system: otherSystem, leader: true, position: lsn.Position{Timeline: 1, LSN: 500}})
	c.expectView("leader 0: usable foreign")
}

func TestUnsupportedServer(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.applySample(0, sample{leader: true, position: lsn.Position{Timeline: 1, LSN: 1}, unsupported: "wal_block_size is 16384"})
	c.sampleFollower(1, 1, 1)
	c.expectView("no leader: foreign unknown")
}

func TestHistoryStaysKnown(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.sampleLeader(0, 2, 500, 400)
	c.sampleFollower(1, 1, 300)
	c.expectView("leader 0: usable usable")
	c.sampleLeader(0, 2, 500) // over a new connection, the history cannot be read
	c.sampleFollower(1, 1, 300)
	c.expectView("leader 0: usable usable")
	c.sampleLeader(0, 3, 600) // the history of the new timeline is unknown
	c.sampleFollower(1, 1, 300)
	c.expectView("leader 0: usable diverged")
	c.sampleLeader(0, 3, 600, 400, 550)
	c.sampleFollower(1, 1, 300)
	c.expectView("leader 0: usable usable")
}

func TestNoLeaderEverSeen(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{})
	c.failNode(0)
	c.sampleFollower(1, 1, 300)
	c.expectView("no leader: down unknown")
	if got := c.board.View().Nodes[1].Detail; got != "no leader has been found yet" {
		t.Errorf("the follower is not used because: %s", got)
	}
}

func TestLaggingFollower(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{bytes: 100, stablePeriod: 25 * time.Millisecond})
	c.failNode(1)
	c.sampleLeader(0, 1, 400)
	c.sampleLeader(0, 1, 500)
	c.sampleFollower(1, 1, 450)
	c.expectView("leader 0: usable usable")
	c.sampleLeader(0, 1, 1000)
	c.expectView("leader 0: usable usable") // the follower's lag is evaluated only at its own next sample
	c.sampleFollower(1, 1, 460)
	c.expectView("leader 0: usable lagging")
	if n := c.board.View().Nodes[1]; n.LagBytes != 540 || n.Lag != 30*time.Millisecond || n.Detail != "540 bytes behind, limit 100" {
		t.Errorf("the follower is %d bytes and %v behind: %s", n.LagBytes, n.Lag, n.Detail)
	}
	c.sampleFollower(1, 1, 960)
	c.sampleFollower(1, 1, 970)
	c.sampleFollower(1, 1, 980)
	c.expectView("leader 0: usable lagging")
	c.sampleFollower(1, 1, 990)
	c.expectView("leader 0: usable usable")

	// While the leader is down, lag is measured against its last known flush LSN.
	c.failNode(0)
	c.sampleFollower(1, 1, 990)
	c.expectView("no leader: down usable")
	if n := c.board.View().Nodes[1]; n.LagBytes != 10 {
		t.Errorf("%d bytes behind a leader last seen at 1000", n.LagBytes)
	}

	// A Lagging follower that goes down is still Lagging when it returns.
	c.sampleFollower(1, 1, 800)
	c.expectView("no leader: down lagging")
	c.failNode(1)
	c.sampleFollower(1, 1, 1000)
	c.expectView("no leader: down lagging")
}

func TestOlderSampleIsDiscarded(t *testing.T) {
	c := newFakeCluster(t, 1, lagLimits{})
	c.sampleLeader(0, 1, 500)
	old := c.builder.nodes[0].sample
	old.begun--
	old.position.LSN = 400
	c.board.Update(func(v *topology.View) { c.builder.applySample(v, 0, old) })
	if got := c.board.View().Nodes[0].Position.LSN; got != 500 {
		t.Errorf("an older sample set the position to %d", got)
	}
}

// TestViewInvariants checks, for random samples, that a node becomes the leader only on the highest
// timeline seen, unless an earlier leader was kept in spite of that one, and that every usable follower is on the
// leader's history and within the lag limit.
func TestViewInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const nodes = 4
		c := newFakeCluster(t, nodes, lagLimits{bytes: 300})
		var highest, accepted uint32
		var passedOver bool // the leader was kept in spite of a newer timeline
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			id := rapid.IntRange(0, nodes-1).Draw(t, "node")
			timeline := rapid.Uint32Range(1, 3).Draw(t, "timeline")
			at := lsn.LSN(rapid.IntRange(1, 600).Draw(t, "lsn"))
			switch rapid.IntRange(0, 3).Draw(t, "kind") {
			case 0:
				c.failNode(id)
				timeline = 0
			case 1:
				c.sampleLeader(id, timeline, at, []lsn.LSN{200, 400}[:timeline-1]...)
			default: // its timeline counts once its receiver has lasted
				c.sampleFollower(id, timeline, at)
				c.now += topology.Instant(time.Second)
				c.sampleFollower(id, timeline, at)
			}
			highest = max(highest, timeline)
			v := c.board.View()
			if accepted != 0 && timeline > accepted && v.Leader != id && v.Leader != topology.NoLeader {
				passedOver = true
			}
			for _, n := range v.Nodes {
				if n.State != topology.Usable {
					if n.ID == v.Leader {
						t.Fatalf("the leader is %v", n.State)
					}
					continue
				}
				switch n.Role {
				case topology.RoleLeader:
					if own := v.TimelineNumber(n.Position.Timeline); own == highest || passedOver && own > accepted {
						accepted = own
					}
					if n.ID != v.Leader || v.TimelineNumber(n.Position.Timeline) != accepted {
						t.Fatalf("node %d serves as leader of timeline %d: %s, highest %d", n.ID, n.Position.Timeline, summarizeView(v), highest)
					}
				case topology.RoleFollower:
					if !v.History.Contains(n.Position) || n.LagBytes > 300 {
						t.Fatalf("node %d serves: %+v on %v", n.ID, n, v.History)
					}
				default:
					t.Fatalf("node %d serves in no role", n.ID)
				}
			}
		}
	})
}

// TestRuling checks that under a decree a node's own claim never makes it the leader, and that the
// decreed node becomes the leader only once its sample matches.
func TestRuling(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	rule := func(r Ruling) { c.board.Update(func(v *topology.View) { c.builder.applyLeaderDecision(v, r) }) }
	rule(Ruling{Epoch: 1, Leader: "n0:5432", Timeline: 1})
	c.sampleLeader(0, 1, 1000)
	c.sampleFollower(1, 1, 1000)
	c.sampleFollower(2, 1, 900)
	c.sampleFollower(1, 1, 1000)
	c.expectView("leader 0: usable usable usable")

	rule(Ruling{Epoch: 2}) // the leader is fenced; the followers stay usable
	c.expectView("no leader: unknown usable usable")
	c.sampleLeader(1, 2, 1100, 1000) // promoted but not yet decreed, so Unknown and not Superseded
	c.expectView("no leader: unknown unknown usable")

	rule(Ruling{Epoch: 3, Leader: "n1:5432", Timeline: 2})
	c.sampleFollower(2, 2, 1100)
	c.expectView("leader 1: superseded usable usable")
	c.sampleLeader(0, 3, 2000, 1000, 1000) // promoted outside the proxies; a higher timeline does not override the decree
	c.expectView("leader 1: superseded usable usable")
	if v := c.board.View(); v.Epoch != 3 {
		t.Errorf("the view's epoch is %d, want 3", v.Epoch)
	}

	rule(Ruling{Epoch: 4, Leader: "n2:5432", Timeline: 3})
	c.expectView("no leader: superseded superseded usable")
}

// TestRulingByAddress checks that a decree matches a node whether it names the host or one of the
// host's IP addresses. If a node has the decree's exact address, no other node matches.
func TestRulingByAddress(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	rule := func(r Ruling) { c.board.Update(func(v *topology.View) { c.builder.applyLeaderDecision(v, r) }) }
	c.sampleLeader(0, 1, 1000)
	c.sampleFollower(1, 1, 1000)
	c.sampleFollower(2, 1, 1000)
	c.sampleFollower(1, 1, 1000)
	rule(Ruling{Epoch: 1, Leader: "n0/10.0.0.1:5432", Timeline: 1})
	c.expectView("leader 0: usable usable usable")
	rule(Ruling{Epoch: 2, Leader: "n3/10.0.0.1:5432", Timeline: 1})
	c.expectView("no leader: superseded usable usable")
	c.board.Update(func(v *topology.View) { v.Nodes[0].Address, v.Nodes[1].Address = "n/10.0.0.1:5432", "n/10.0.0.2:5432" })
	rule(Ruling{Epoch: 3, Leader: "n:5432", Timeline: 1})
	c.expectView("leader 0: usable usable usable")
	rule(Ruling{Epoch: 4, Leader: "n/10.0.0.2:5432", Timeline: 1})
	c.expectView("no leader: superseded usable usable")
}

// TestSameTimelineTwice promotes a node that has missed the last promotion, so that it reuses a
// timeline ID with a different history. It must not become the leader, even while the other
// claimant is down.
func TestSameTimelineTwice(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	c.sampleLeader(0, 1, 1000)
	c.sampleFollower(1, 1, 1000)
	c.sampleFollower(2, 1, 900)
	c.failNode(0)
	c.sampleLeader(1, 2, 1100, 1000)
	c.sampleFollower(2, 2, 1050)
	c.sampleFollower(2, 2, 1100)
	c.expectView("leader 1: down usable usable")
	c.failNode(1)
	c.sampleLeader(0, 2, 1200, 1005)
	c.expectView("no leader: superseded down usable")
	c.sampleLeader(1, 2, 1150, 1000)
	c.expectView("no leader: superseded superseded usable")
	rewound := sample{position: lsn.Position{Timeline: 2, LSN: 1150}, received: 1150, timelineFromReceiver: true}
	rewound.hasWALSource = true
	c.applySample(0, rewound)
	c.expectView("leader 1: usable usable usable")
}

// TestAddressMovesToAnotherServer configures the leader under two addresses and moves one to a
// follower; the other must take over as the leader. After a restart, the two addresses must not
// cause a dispute.
func TestAddressMovesToAnotherServer(t *testing.T) {
	c := newFakeCluster(t, 3, lagLimits{})
	take := func(id int, run int64, watched topology.Instant, leader bool) {
		c.now += 10 * ms
		s := sample{run: run, leader: leader, position: lsn.Position{Timeline: 1, LSN: 1000}, received: 1000, timelineFromReceiver: true, hasWALSource: true}
		s.system, s.segmentSize, s.begun, s.connOpenedAt, s.history = ourSystem, 16<<20, c.now, watched, lsn.History{Timeline: 1}
		c.board.Update(func(v *topology.View) { c.builder.applySample(v, id, s) })
	}
	take(0, 1, ms, true)
	take(1, 1, ms, true)
	take(2, 2, ms, false)
	take(2, 2, ms, false)
	c.expectView("leader 0: usable duplicate usable")
	epoch := c.board.View().Epoch

	take(0, 2, c.now+ms, false)
	c.expectView("leader 1: duplicate usable usable")
	take(1, 1, ms, true)
	take(2, 2, ms, false)
	c.expectView("leader 1: duplicate usable usable")
	if v := c.board.View(); v.Epoch != epoch {
		t.Errorf("epoch %d, and %d by the other name", epoch, v.Epoch)
	}

	take(0, 1, c.now+ms, true)
	c.expectView("leader 1: duplicate usable usable")
	take(0, 3, c.now+ms, true) // the server has restarted, and node 1 has not noticed yet
	c.expectView("leader 1: duplicate usable usable")
	c.failNode(1)
	c.expectView("leader 0: usable down usable")
	take(1, 3, c.now+ms, true)
	c.expectView("leader 0: usable duplicate usable")
}
