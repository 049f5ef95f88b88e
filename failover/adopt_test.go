package failover

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestRivalIsAdoptedInPlaceOfATargetThatRefuses(t *testing.T) {
	for _, newCoordinator := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.checkServers()
		w.servers[0].up = false
		for _, s := range w.servers {
			s.refuses[PromoteNode] = "permission denied"
		}
		w.advance(time.Minute)
		w.runUntilStable()
		other := w.servers[1]
		if w.decree.Change.Target == other.address {
			other = w.servers[2]
		}
		if newCoordinator { // it cannot rule out that the target was asked
			w.replaceCoordinator()
		}
		w.promoteByHand(other)
		last := w.runUntilStable()
		advice := new(w.buildInput()).adviseOnBlockedStep(last)
		if adopted := w.decree.Leader == other.address; adopted == newCoordinator || !adopted && !strings.Contains(advice, "server adopt "+other.address) {
			t.Errorf("new coordinator: %v; leader %q; last %+v; advice %q", newCoordinator, w.decree.Leader, last, advice)
		}
	}
}

// Its agent reports the promoted server as a rival, which says nothing about the WAL that it had before.
func TestOnlyCopyOfSynchronousCommitsIsAdopted(t *testing.T) {
	for _, agent := range []bool{false, true} {
		w := newWorldWithStaleFollower(t)
		w.settings.Sync = true
		w.storeSync(new(w.buildInput()))
		w.servers[0].up = false
		w.promoteByHand(w.servers[1])
		w.injectBug = func(in *Input) { in.Nodes[1].Agent, in.Nodes[1].WasRival = agent, agent }
		w.advance(time.Second)
		if last := w.runUntilStable(); w.decree.Leader != "n2:5432" {
			t.Errorf("agent = %t: %+v", agent, last)
		}
	}
}

func TestAdoptCommand(t *testing.T) {
	w := newWorldWithStaleFollower(t)
	w.promoteByHand(w.servers[2])
	w.runUntilStable()
	for address, want := range map[string]string{"n1:5432": "leader already", "n2:5432": "not a running primary", "n3:5432": "--accept-data-loss"} {
		if _, _, err := w.buildInput().planAdoptCommand(address, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", address, err, want)
		}
	}
	step, effect, err := w.buildInput().planAdoptCommand("n3:5432", true)
	must(t, err)
	w.apply(step)
	w.runUntilStable()
	if w.decree.Leader != "n3:5432" || !strings.Contains(effect, "DATA LOSS") || len(w.records) != 1 || w.records[0].Lost != 5000 {
		t.Errorf("leader %q, effect %q, records %+v", w.decree.Leader, effect, w.records)
	}
}

func TestReusedAncestorNeedsARejoinAndPreventsAnAdoption(t *testing.T) {
	for branch, reused := range map[lsn.LSN]bool{100: false, 90: true} {
		second := lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: 100}}}
		third := lsn.History{Timeline: 3, Ancestors: []lsn.Switch{{Timeline: 1, End: branch}, {Timeline: 2, End: 1 << 30}}}
		in := newAgentInput()
		leader, other := &in.Nodes[0], &in.Nodes[1]

		in.Decree.Timeline, leader.Timeline, leader.History, other.Timeline, other.History = 3, 3, third, 2, second
		if in.needsRejoin(other) != reused {
			t.Errorf("branch at %v: want a rejoin = %v", branch, reused)
		}

		in.Decree.Timeline, leader.Timeline, leader.History, other.Timeline, other.History, other.Follower = 2, 2, second, 3, third, false
		if _, _, err := in.planAdoptCommand(other.Address, true); (err != nil) != reused {
			t.Errorf("branch at %v: the adoption gives %v", branch, err)
		}
	}
}

// The nodes' names can lead to a restored copy of the whole cluster.
func TestRivalIsNotAdoptedJustBecauseAllNodesFollowIt(t *testing.T) {
	for _, lacks := range []lsn.LSN{0, 5000} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		w.settings.MaxLost = 4999
		w.write(lacks)
		w.runUntilStable()
		in := w.buildInput()
		in.Decree.Change = in.newLeaderChange(Failover, "")
		history := lsn.History{Timeline: 2, Ancestors: []lsn.Switch{{Timeline: 1, End: w.servers[0].received - lacks}}}
		for i := range in.Nodes {
			in.Nodes[i].Timeline, in.Nodes[i].History, in.Nodes[i].Follower, in.Nodes[i].Led = 2, history, i != 1, 0
		}
		if why := in.explainUnadoptable(&in.Nodes[1]); strings.Contains(why, "lacks 5000 bytes") != (lacks > 0) || lacks == 0 && why != "" {
			t.Errorf("it lacks %d bytes: %q", lacks, why)
		}
	}
}

func TestRivalThatBranchedBeyondTheLeadersWALIsNotAdopted(t *testing.T) {
	for _, beyond := range []lsn.LSN{0, 5000} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		w.servers[2].received += beyond
		w.servers[2].replayed += beyond
		w.promoteByHand(w.servers[2])
		w.runFor(3 * w.settings.Timeout)
		in := w.buildInput()
		in.Decree.Change = in.newLeaderChange(Failover, "")
		if why := in.explainUnadoptable(&in.Nodes[2]); strings.Contains(why, "descends from a copy") != (beyond > 0) || beyond == 0 && why != "" {
			t.Errorf("%d bytes beyond: %q", beyond, why)
		}
	}
}

func TestAdoptionRequiresADelayedStandbyAsAFailoverDoes(t *testing.T) {
	for _, requireAll := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		w.promoteByHand(w.servers[2])
		w.runFor(3 * w.settings.Timeout)
		in := w.buildInput()
		in.Decree.Change = in.newLeaderChange(Failover, "")
		in.RequireAll, in.Nodes[1].Unread, in.Nodes[1].Delayed = requireAll, true, true
		if why := in.explainUnadoptable(&in.Nodes[2]); (why != "") != requireAll {
			t.Errorf("require_all_followers = %v: %q", requireAll, why)
		}
	}
}

func TestAdoptCommandLosesNoCommitWithoutItsFlag(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.runUntilStable()
	w.promoteByHand(w.servers[2])
	in := w.buildInput()
	in.Nodes[0].Failed = "the login is refused" // the other proxies still write
	if _, _, err := in.planAdoptCommand("n3:5432", false); err == nil || !strings.Contains(err.Error(), "may still accept writes") {
		t.Errorf("only the coordinator has lost the leader: %v", err)
	}

	for _, c := range []struct {
		late       lsn.LSN // written between the command and the fence
		acceptLoss bool
		leader     string
	}{{0, false, "n3:5432"}, {2 << 20, false, ""}, {2 << 20, true, "n3:5432"}} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		w.servers[0].up = false
		w.promoteByHand(w.servers[2])
		w.advance(time.Minute)
		w.checkServers()
		step, _, err := w.buildInput().planAdoptCommand("n3:5432", c.acceptLoss)
		must(t, err)
		w.apply(step)
		w.servers[1].received += c.late
		w.advance(time.Second)
		if last := w.runUntilStable(); w.decree.Leader != c.leader {
			t.Errorf("%+v: leader %q, %s", c, w.decree.Leader, last.Why)
		}
	}
}

func TestAdoptCommandWithoutItsFlagYieldsToAReturnedLeader(t *testing.T) {
	for acceptLoss, want := range map[bool]string{false: "n1:5432", true: "n3:5432"} {
		w := newWorld(t, 3, 3)
		w.runUntilStable()
		w.servers[0].up = false
		w.promoteByHand(w.servers[2])
		w.advance(time.Minute)
		w.checkServers()
		step, _, err := w.buildInput().planAdoptCommand("n3:5432", acceptLoss)
		must(t, err)
		w.apply(step)
		w.servers[0].up = true
		w.advance(time.Second)
		w.checkServers()
		if last := w.runUntilStable(); w.decree.Leader != want {
			t.Errorf("accepts loss %t: leader %q, %s", acceptLoss, w.decree.Leader, last.Why)
		}
	}
}

func TestSwitchoverGivesUpNoWALForARival(t *testing.T) {
	for wasShutDown, want := range map[bool]string{false: "n3:5432", true: ""} { // false: the leader has failed meanwhile
		w := newWorldWithStaleFollower(t)
		w.storeSync(new(w.buildInput()))
		in := w.buildInput()
		c := in.newLeaderChange(Switchover, "")
		c.WasShutDown = wasShutDown
		w.apply(in.newLeaderRecordStep(Fence, "", 1, c, "switchover"))
		w.promoteByHand(w.servers[2])
		if _, _, err := w.buildInput().planAdoptCommand("n3:5432", false); err == nil || !strings.Contains(err.Error(), "n1:5432 has not failed") {
			t.Errorf("the command gives %v", err)
		}
		w.servers[0].up = false
		w.apply(new(w.buildInput()).continueAsFailover("late"))
		w.advance(time.Minute)
		if last := w.runUntilStable(); w.decree.Leader != want || want == "" && !strings.Contains(last.Why, "shut down for a switchover") {
			t.Errorf("shut down = %t: leader %q, %s", wasShutDown, w.decree.Leader, last.Why)
		}
	}
}
