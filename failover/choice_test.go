package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const diskFull = `ERROR: could not write to file "postgresql.auto.conf.tmp": No space left on device (SQLSTATE 53100)`

// restart stops and starts a server.
func (w *world) restart(s *server) {
	s.up = false
	w.checkServers()
	s.up = true
	w.advance(time.Millisecond)
}

// restartLeaderAsFollower does what an agent does after the leader has crashed.
func (w *world) restartLeaderAsFollower() {
	s := w.serverAt(w.decree.Leader)
	s.leader = false
	w.restart(s)
}

// runFor runs steps for the given virtual time, and returns the last one.
func (w *world) runFor(d time.Duration) (s Step) {
	for end, steps := w.now+topology.Instant(d), 0; w.now < end; steps++ {
		if steps > 1000 {
			w.fail("the plan does not come to rest")
			break
		}
		if s = w.step(); s.Do == Wait {
			w.mayWrite = slices.Repeat([]bool{w.decree.Leader != ""}, w.voters)
			w.advance(200 * time.Millisecond)
		}
	}
	return s
}

// expectLeader fails the test unless the given server is the recorded leader; "" means none.
func (w *world) expectLeader(address string) {
	w.t.Helper()
	if w.decree.Leader != address {
		w.fail("the leader is %q, want %q", w.decree.Leader, address)
	}
}

// expectBlocked fails the test unless the step is blocked with the given reason and remedy.
func (w *world) expectBlocked(s Step, why, remedy string) {
	w.t.Helper()
	in := w.buildInput()
	if advice := in.adviseOnBlockedStep(s); !s.Blocked || !strings.Contains(s.Why, why) || !strings.Contains(advice, remedy) {
		w.fail("got %+v with the remedy %q, want it blocked by %q with the remedy %q", s, advice, why, remedy)
	}
}

// In each case only n2 has received the last acknowledged commit when n1 fails. The world fails the
// test if the new leader lacks it.
func TestCandidatePlan(t *testing.T) {
	for _, c := range []struct {
		name    string
		prepare func(w *world, n2, n3 *server)
		leader  string
		blocked string
	}{
		{"control: the most WAL", func(*world, *server, *server) {}, "n2:5432", ""},
		{"higher priority", func(_ *world, _, n3 *server) { n3.priority = 5 }, "n3:5432", ""},
		{"never", func(_ *world, n2, _ *server) { n2.priority = NeverPromote }, "n3:5432", ""},
		{"all never", func(_ *world, n2, n3 *server) { n2.priority, n3.priority = NeverPromote, NeverPromote }, "", "has the priority never"},
		{"full disk", func(_ *world, n2, _ *server) { n2.refuses[StopReceiver] = diskFull }, "n3:5432", ""},
		{"health comes before priority", func(w *world, n2, _ *server) { n2.priority = 5; w.restart(n2) }, "n3:5432", ""},
		{"an old restart", func(w *world, n2, _ *server) { w.restart(n2); w.advance(time.Minute) }, "n2:5432", ""},
		{"two old restarts", func(w *world, n2, _ *server) { w.restart(n2); w.restart(n2); w.advance(time.Minute) }, "n3:5432", ""},
		{"no healthy candidate", func(w *world, n2, n3 *server) { w.restart(n2); w.restart(n3) }, "n2:5432", ""},
		{"catch-up refused", func(_ *world, _, n3 *server) { n3.priority, n3.refuses[CatchUp] = 5, "denied" }, "n2:5432", ""},
		{"catch-up without effect", func(w *world, _, n3 *server) {
			n3.priority = 5
			w.before = func(s Step) bool {
				if s.Do == CatchUp {
					w.advance(time.Second)
				}
				return s.Do != CatchUp
			}
		}, "n2:5432", ""},
		{"never, and catch-up refused", func(_ *world, n2, n3 *server) {
			n2.priority, n3.refuses[CatchUp] = NeverPromote, "denied"
		}, "", "n2:5432 has the most WAL but cannot be promoted (has the priority never)"},
		{"full disk, and catch-up refused", func(_ *world, n2, n3 *server) {
			n2.refuses[StopReceiver], n3.refuses[CatchUp] = diskFull, "no slot"
		}, "", "n2:5432 has the most WAL but has a full disk"},
		{"the source fails", func(w *world, n2, n3 *server) {
			n3.priority = 5
			w.before = func(s Step) bool { n2.up = n2.up && s.Do != CatchUp; return true }
		}, "", "may be only with n2"},
		{"a new coordinator continues the catch-up", func(w *world, _, n3 *server) {
			n3.priority = 5
			w.before = func(s Step) bool {
				if s.Do == CatchUp {
					w.replaceCoordinator()
				}
				return true
			}
		}, "n3:5432", ""},
		{"the target refuses", func(_ *world, n2, _ *server) { n2.refuses[PromoteNode] = "denied" }, "n3:5432", ""},
		{"the target crashes in its promotion", func(_ *world, n2, _ *server) { n2.crashesOnPromotion = true }, "n3:5432", ""},
		{"the target refuses a coordinator that did not choose it", func(w *world, n2, _ *server) {
			n2.refuses[PromoteNode] = "denied"
			w.before = func(s Step) bool {
				if s.Do == PromoteNode {
					w.before = nil
					w.replaceCoordinator()
				}
				return true
			}
		}, "", "denied"},
		{"the target fails before it is asked", func(w *world, _, n3 *server) {
			n3.priority = 5
			w.before = func(s Step) bool {
				if s.Do == Decide && s.Decree.Change != nil && s.Decree.Change.Target == n3.address {
					n3.slow, n3.replayed = true, n3.replayed-1
				}
				n3.up = n3.up && s.Do != ResumeReplay
				return true
			}
		}, "n2:5432", ""},
		{"the target fails after it was asked", func(w *world, n2, _ *server) {
			w.before = func(s Step) bool {
				if s.Do == PromoteNode {
					w.apply(s)
					n2.up = false
				}
				return true
			}
		}, "", "may have been promoted"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
			c.prepare(w, w.servers[1], w.servers[2])
			w.writeTo(1)
			w.servers[0].up = false
			last := w.runFor(40 * time.Second)
			w.expectLeader(c.leader)
			if c.blocked != "" {
				w.expectBlocked(last, c.blocked, "")
			}
		})
	}
}

// A blocked catch-up is retried, and a follower does not stay attached to its source.
func TestCatchUpPlanEnds(t *testing.T) {
	for _, leader := range []string{"n3:5432", "n1:5432"} {
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		n1, n2, n3 := w.servers[0], w.servers[1], w.servers[2]
		n2.priority, n3.refuses[CatchUp] = NeverPromote, "denied"
		w.writeTo(1)
		n1.up = false
		w.expectBlocked(w.runFor(20*time.Second), "missing 10 bytes", "let n3:5432 stream from n2:5432")
		clear(n3.refuses)
		clear(w.seen[2].Refused)
		w.step()
		if !n3.catchingUp {
			w.fail("the catch-up was not retried")
		}
		n1.up = leader == n1.address
		w.checkServers()
		w.runFor(5 * time.Second)
		w.expectLeader(leader)
		if n2.upstream != leader || !n3.leader && n3.upstream != leader {
			w.fail("n2 follows %s and n3 follows %s", n2.upstream, n3.upstream)
		}
	}
}

func TestFormerLeaderPlan(t *testing.T) {
	w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
	w.hook.configured = true
	w.restartLeaderAsFollower()
	w.runFor(10 * time.Second)
	w.expectLeader("n1:5432")
	if w.hook.runs != 0 || w.decree.Timeline != 2 {
		w.fail("the fence hook ran %d times, and the timeline is %d", w.hook.runs, w.decree.Timeline)
	}

	// After a second crash it is passed over, although it has the most WAL.
	w.write(10)
	w.servers[0].leader = false
	w.servers[0].running = false
	w.checkServers()
	w.servers[1].detached, w.servers[2].detached = true, true
	w.runFor(20 * time.Second)
	w.expectLeader("n2:5432")
	if w.hook.runs != 1 || len(w.servers[1].commits) != w.commits {
		w.fail("the fence hook ran %d times, and n2 has %d of %d commits", w.hook.runs, len(w.servers[1].commits), w.commits)
	}
}

func TestReplayStall(t *testing.T) {
	const second = topology.Instant(time.Second)
	for name, c := range map[string]struct {
		next    func(n *Node)
		stalled bool
	}{
		"WAL arrives and is not replayed": {func(n *Node) { n.Received += 100 }, true},
		"a large backlog":                 {func(n *Node) { n.Received = 1 << 30 }, true},
		"a partial record":                {func(n *Node) { n.Received = 1100 }, false},
		"slow replay":                     {func(n *Node) { n.Received += 100; n.Replayed++ }, false},
		"paused":                          {func(n *Node) { n.Received += 100; n.Held = true }, false},
	} {
		n := Node{Follower: true, Received: 1000, Replayed: 1000}
		for range 6 {
			next := n
			next.Seen += second
			c.next(&next)
			n = next.After(&n)
		}
		if got := n.isReplayStalled(3 * time.Second); got != c.stalled {
			t.Errorf("%s: stalled is %v", name, got)
		}
	}
}

func TestPriorityInSwitchoverAndForecast(t *testing.T) {
	w := newWorld(t, 4, 3)
	w.servers[1].priority, w.servers[3].priority = NeverPromote, 5
	w.write(100)
	w.receive(w.servers[1], w.servers[0].received) // n4 would have to catch up
	w.checkServers()
	if f := w.buildInput().forecastFailover(w.servers[0].received); f.Leader != "n4:5432" {
		t.Errorf("forecast %+v", f)
	}
	w.restart(w.servers[3])
	if f := w.buildInput().forecastFailover(w.servers[0].received); f.Leader != "n3:5432" || !strings.Contains(f.Why, "n4:5432 is passed over") {
		t.Errorf("forecast after a restart: %+v", f)
	}
	w.advance(time.Minute)
	w.wish = &Wish{To: "n2:5432"}
	w.runUntilStable()
	if len(w.refused) != 1 || !strings.Contains(w.refused[0], "priority never") {
		t.Errorf("refusals: %q", w.refused)
	}
	w.wish = &Wish{}
	w.runUntilStable()
	w.expectLeader("n4:5432")
}

// The first failover leaves n1 unusable. Then the new leader is cut off.
func TestSecondCutPlan(t *testing.T) {
	for name, c := range map[string]struct {
		prepare  func(w *world)
		replaced bool
	}{
		"no standby would be left":     {func(*world) {}, false},
		"control: the key is off":      {func(w *world) { w.settings.RequireStandby = false }, true},
		"n1 has an agent":              {func(w *world) { w.servers[0].agent = true }, true},
		"n1 is stopped, with an agent": {func(w *world) { w.servers[0].agent, w.servers[0].up = true, false }, true},
		"n1 was rejoined":              {func(w *world) { w.rebuild(w.servers[0], w.servers[1]); w.servers[0].name = "n1" }, true},
		"the agent of n2 is alive":     {func(w *world) { w.servers[1].agent = true }, true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
			w.settings.RequireStandby, w.servers[0].frozen = true, true
			w.runFor(10 * time.Second)
			w.expectLeader("n2:5432")
			w.servers[0].frozen = false
			c.prepare(w)
			w.runFor(5 * time.Second)
			w.servers[1].frozen = true
			last := w.runFor(15 * time.Second)
			if c.replaced {
				if w.decree.Timeline != 3 {
					w.fail("the leader was not replaced")
				}
				return
			}
			w.expectBlocked(last, "n3:5432 could not commit", "bring back n2:5432")
			w.servers[1].frozen = false
			w.runFor(time.Second)
			w.write(10)
			w.advance(time.Second)
			if w.expectLeader("n2:5432"); w.lastAcked.number != w.commits {
				w.fail("the leader does not commit")
			}
			if f := w.buildInput().forecastFailover(w.servers[1].received); !f.Blocked || f.Remedy == "" {
				w.fail("forecast %+v", f)
			}
		})
	}

	// These clusters lack a standby after every failover.
	for servers, rule := range map[int]string{2: "ANY 1 (n2)", 3: "ANY 2 (n2, n3)"} {
		w := newSyncWorld(t, servers, rule)
		w.settings.RequireStandby, w.servers[0].up = true, false
		w.runFor(10 * time.Second)
		w.expectLeader("n2:5432")
	}
}

// With random priorities, refusals and faults, and with the fence hook and the limit, no acknowledged
// commit is lost and no two servers are promoted to one timeline.
func TestChoicePlanHolds(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) { runRandomChoiceHistory(rt, rt, nil) })
}

func runRandomChoiceHistory(rt *rapid.T, j failureReporter, injectBug func(*Input)) {
	w := newSyncWorld(j, rapid.IntRange(3, 4).Draw(rt, "servers"), "ANY 1 (n1, n2, n3, n4)")
	w.injectBug, w.hook.configured = injectBug, rapid.Bool().Draw(rt, "hook")
	w.settings.RequireStandby, w.settings.Limit = rapid.Bool().Draw(rt, "standby"), Limit{1, time.Minute, 5 * time.Second}
	for _, s := range w.servers {
		s.priority = rapid.IntRange(NeverPromote, 2).Draw(rt, "priority")
		switch rapid.IntRange(0, 7).Draw(rt, "defect") {
		case 1:
			s.refuses[PromoteNode] = "denied"
		case 2:
			s.refuses[CatchUp] = "denied"
		case 3:
			s.crashesOnPromotion = true
		}
	}
	if rapid.Bool().Draw(rt, "losses") {
		w.applyRandomLosses(rt)
	} else {
		w.applyRandomEvents(rt, 11)
	}
	w.runUntilStable()
	for timeline, address := range w.promoted {
		if w.serverAt(address).priority == NeverPromote {
			w.fail("%s has the priority never and was promoted to timeline %d", address, timeline)
		}
	}
}

// The random histories detect a choice that skips the catch-up.
func TestChoicePlanFindsBugs(t *testing.T) {
	found := &failureRecorder{filter: "acknowledged"}
	for seed := 0; seed < 2000 && found.first == ""; seed++ {
		rapid.Custom(func(rt *rapid.T) int {
			runRandomChoiceHistory(rt, found, func(in *Input) {
				if c := in.Decree.Change; c != nil && c.Phase == Promotion { // or the check of the promoted server hides the bug
					unchecked := *c
					unchecked.Complete, in.Decree.Change = 0, &unchecked
				}
				if in.Decree.Change == nil || in.Decree.Change.Phase != Fence {
					return
				}
				if source := in.findCatchUpSource(); source != nil {
					for _, n := range in.rankCandidates() {
						n.Received = source.Received
					}
				}
			})
			return 0
		}).Example(seed)
	}
	if found.first == "" {
		t.Error("not found")
	}
}

// The only standby that confirmed a commit is rebuilt while the failover is blocked. The leader returns
// and fails again before it has sent the commit to another standby.
func TestRebuiltStandbyPlan(t *testing.T) {
	w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
	n1, n2, n3 := w.servers[0], w.servers[1], w.servers[2]
	n3.up = false
	w.advance(time.Second)
	w.advance(time.Second)
	n3.up, n3.starting = true, true
	w.writeTo(2)
	n1.up, n3.up = false, false
	w.expectBlocked(w.runFor(10*time.Second), "may have come back", "")
	w.rebuild(n3, n2)
	w.advance(time.Second)
	w.advance(time.Second)
	n3.up, n1.up = false, true
	w.checkServers()
	for range 4 { // restore the leader and finish the change, without time for replication
		w.step()
	}
	w.expectLeader("n1:5432")
	n1.up = false
	w.expectBlocked(w.runFor(10*time.Second), "may be elsewhere", "")
}

func TestHungFollowerCountsAsUnreachable(t *testing.T) {
	for name, hang := range map[string]func(in *Input, n *Node){
		"its disk":         func(in *Input, n *Node) { n.Quieted, n.TimedOut = false, in.Now },
		"its WAL receiver": func(_ *Input, n *Node) { n.Receiving, n.Streaming, n.Heard = true, true, time.Hour },
	} {
		for _, needed := range []bool{false, true} {
			w := newWorld(t, 3, 3)
			w.runUntilStable()
			w.servers[0].up, w.servers[2].up = false, !needed
			w.injectBug = func(in *Input) { hang(in, &in.Nodes[1]) }
			w.before = func(s Step) bool {
				if s.Do == StopReceiver && s.Node == "n2:5432" {
					w.advance(w.settings.Timeout)
				}
				return true
			}
			last := w.runFor(20 * w.settings.Timeout)
			if needed && (w.decree.Leader != "" || last.Node != "n2:5432") || !needed && w.decree.Leader != "n3:5432" {
				t.Errorf("%s, needed %v: leader %q after %+v", name, needed, w.decree.Leader, last)
			}
		}
	}
}

func TestHungReceiverIsNotSkippedIfNoOtherFollowerHasItsWAL(t *testing.T) {
	for name, c := range map[string]struct {
		old, third lsn.LSN // the former leader is no follower if 0
		thirdHangs bool
		want       Phase
	}{
		"the former leader has all":          {800, 800, true, Choose},
		"both wait for a restored leader":    {799, 800, true, Measure},
		"a restored leader, a good follower": {799, 800, false, Choose},
		"the other follower is behind":       {0, 799, false, Measure},
		"the other follower has all":         {0, 800, false, Choose},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.MaxLost, in.Now = 1<<20, in.Now+topology.Instant(hungReceiverTimeouts*in.Timeout)
		for i, end := range []lsn.LSN{c.old, 800, c.third} {
			n := &in.Nodes[i]
			n.Follower, n.Quieted, n.Seen, n.Received, n.Replayed = end != 0, true, in.Now, end, end
			n.Receiving, n.Heard = i == 1 || i == 2 && c.thirdHangs, time.Minute
		}
		if c.old == 0 {
			in.Nodes[0].Failed = "it was restored"
		}
		if step := in.planFailover(); step.Phase != c.want || step.Blocked {
			t.Errorf("%s: %+v", name, step)
		}
	}
}

func TestFormerLeaderThatLacksWALIsPassedOver(t *testing.T) {
	for _, c := range []struct {
		received, replayed lsn.LSN
		first              string
	}{{900, 800, "n1:5432"}, {899, 800, "n2:5432"}, {900, 799, "n2:5432"}} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Nodes[0], in.Nodes[0].Address, in.Nodes[0].Priority = in.Nodes[1], "n1:5432", 10
		in.Nodes[0].Received, in.Nodes[0].Replayed, in.Nodes[1].Received, in.Nodes[1].Replayed = c.received, c.replayed, 900, 800
		for i := 1; i < len(in.Nodes); i++ {
			in.Nodes[i].Restarts = [2]topology.Instant{in.Now, in.Now}
		}
		if got := in.rankCandidates()[0].Address; got != c.first {
			t.Errorf("%+v: %s is first", c, got)
		}
		in.Nodes[0].Priority, in.Nodes[1].Refused, in.Nodes[2].Priority = 0, map[Do]string{StopReceiver: diskFull}, NeverPromote
		if got := in.rankCandidates()[0].Address; got != "n1:5432" {
			t.Errorf("%+v: %s is first, although its disk is full", c, got)
		}
	}
}
