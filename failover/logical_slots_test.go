package failover

import (
	"slices"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestSwitchoverNeedsConsentToLoseASlot(t *testing.T) {
	plain, failover := []LogicalSlot{{Name: "cdc"}}, []LogicalSlot{{Name: "cdc", Failover: true}}
	for name, c := range map[string]struct {
		onLeader, onTarget []LogicalSlot
		lost               bool
	}{
		"an ordinary slot":                  {plain, nil, true},
		"a copy by an extension":            {plain, plain, false},
		"a synchronized failover slot":      {failover, []LogicalSlot{{Name: "cdc", Failover: true, Synced: true}}, false},
		"an ordinary slot from when it led": {[]LogicalSlot{{Name: "cdc", Confirmed: 900}}, []LogicalSlot{{Name: "cdc", Confirmed: 400}}, true},
		"left from when it led":             {failover, failover, true},
	} {
		in := newAgentInput()
		in.Sights, in.Voters = []Sight{{}}, 1
		in.Nodes, in.Nodes[0].Switched = in.Nodes[:2], 500
		in.Nodes[0].LogicalSlots, in.Nodes[1].LogicalSlots = c.onLeader, c.onTarget
		if warned := slices.ContainsFunc(in.findWarnings(), func(w Concern) bool { return strings.Contains(w.Why, "slot cdc") }); warned != c.lost {
			t.Errorf("%s: warned = %v", name, warned)
		}
		for _, accept := range []bool{false, true} {
			in.Wish = &Wish{AcceptSlotLoss: accept}
			if s := Next(*in); (s.Do == Refuse) != (c.lost && !accept) {
				t.Errorf("%s, accepting = %v: %v (%s)", name, accept, s.Do, s.Why)
			}
		}
		in.Wish, in.wishedAt = &Wish{}, in.Now+1
		if s := Next(*in); s.Do == Refuse || (s.Do == Decide) == c.lost {
			t.Errorf("%s, not checked since the request: %v (%s)", name, s.Do, s.Why)
		}
	}
}

func TestSwitchoverIsAbortedForANewSlot(t *testing.T) {
	for _, accept := range []bool{false, true} {
		w := newWorld(t, 3, 3)
		in := w.buildInput()
		in.Wish = &Wish{To: "n2:5432", AcceptSlotLoss: accept}
		w.apply(Next(in))
		w.injectBug = func(in *Input) { in.Nodes[0].LogicalSlots = []LogicalSlot{{Name: "cdc"}} }
		w.runAndExpectLeader(map[bool]string{false: "n1:5432", true: "n2:5432"}[accept])
	}
}

func TestFailoverThatCompletesASwitchoverKeepsItsTarget(t *testing.T) {
	for want, first := range map[string]string{"": "n2:5432", "n3:5432": "n3:5432"} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Decree.Change.Want, in.Nodes[1].Priority = want, 10
		if got := in.rankCandidates()[0].Address; got != first {
			t.Errorf("with the target %q: %s is first", want, got)
		}
	}
}

func TestCascadingFollowerLacksFailoverSlots(t *testing.T) {
	for upstream, missing := range map[string]int{"n1:5432": 0, "alias-of-n1:5432": 0, "n2:5432": 1, "alias-of-n2:5432": 1} {
		in := newAgentInput()
		in.Nodes[2].Name, in.Nodes[missing].Senders = "db3", []Sender{{Name: "db3"}}
		leader, n := &in.Nodes[0], &in.Nodes[2]
		leader.LogicalSlots, n.LogicalSlots = []LogicalSlot{{Name: "cdc", Failover: true}}, []LogicalSlot{{Name: "cdc", Failover: true, Synced: true}}
		if n.Upstream = upstream; len(in.listMissingSlots(leader, n)) != missing {
			t.Errorf("streams from %s: %v", upstream, in.listMissingSlots(leader, n))
		}
	}
}

func TestSwitchoverIsAbortedForAnOutdatedSlot(t *testing.T) {
	for _, c := range []struct {
		confirmed lsn.LSN
		accept    bool
		leader    string
	}{{900, false, "n2:5432"}, {400, false, "n1:5432"}, {400, true, "n2:5432"}} {
		w := newWorld(t, 3, 3)
		in := w.buildInput()
		in.Wish = &Wish{To: "n2:5432", AcceptSlotLoss: c.accept}
		w.apply(Next(in))
		w.injectBug = func(in *Input) {
			in.Nodes[0].LogicalSlots = []LogicalSlot{{Name: "cdc", Failover: true, Confirmed: 900}}
			in.Nodes[1].LogicalSlots = []LogicalSlot{{Name: "cdc", Failover: true, Synced: true, Confirmed: c.confirmed}}
			in.Nodes[1].Refused = map[Do]string{WakeFollower: "not simulated"}
		}
		w.runAndExpectLeader(c.leader)
	}
}

// n2 has more WAL in the failover, so n3 has to catch up.
func TestFollowerWithFailoverSlotsIsPreferred(t *testing.T) {
	for name, c := range map[string]struct {
		slot         string
		synced       bool
		priorityOfN2 int
		leader       string
	}{
		"a synchronized slot":   {"cdc", true, 1, "n3:5432"},
		"a dropped slot":        {"dropped", true, 1, "n2:5432"},
		"left from when it led": {"cdc", false, 1, "n2:5432"},
		"a higher priority":     {"cdc", true, 10, "n2:5432"},
	} {
		for _, trigger := range []Trigger{Switchover, Failover} {
			t.Run(name+"/"+string(trigger), func(t *testing.T) {
				w := newWorld(t, 3, 3)
				w.injectBug = func(in *Input) {
					in.Nodes[1].Priority, in.Nodes[2].Priority = c.priorityOfN2, 1
					in.Nodes[0].LogicalSlots = []LogicalSlot{{Name: "cdc", Failover: true}}
					in.Nodes[2].LogicalSlots = []LogicalSlot{{Name: c.slot, Failover: true, Synced: c.synced}}
				}
				if trigger == Switchover {
					in := w.buildInput()
					in.Wish = &Wish{AcceptSlotLoss: c.leader == "n2:5432"}
					w.apply(Next(in))
				} else {
					w.write(1000)
					w.servers[1].received, w.servers[0].up = w.servers[0].received, false
				}
				w.runAndExpectLeader(c.leader)
			})
		}
	}
}

func TestFailoverSlotsOfFormerLeaderAndDelayedStandby(t *testing.T) {
	in := newAgentInput()
	in.setChange(Failover, Fence, "")
	old, follower := &in.Nodes[0], &in.Nodes[1]
	old.LogicalSlots, follower.LogicalSlots = []LogicalSlot{{Name: "cdc", Failover: true}}, []LogicalSlot{{Name: "cdc", Failover: true, Synced: true}}
	if got := in.comparePreference(old, follower); got != 0 {
		t.Errorf("the slot compares to its copy as %d", got)
	}
	if old.Follower, old.LogicalSlots = true, nil; in.countFailoverSlots(follower) != 1 {
		t.Error("a copy does not count if the leader was restored without its slots")
	}
	if old.Seen, old.Follower = 0, false; in.comparePreference(follower, &in.Nodes[2]) >= 0 {
		t.Error("a copy does not count if the leader's slots are unknown")
	}
	for name, slowDown := range map[string]func(*Node, *Change){
		"delayed":           func(n *Node, _ *Change) { n.Delayed = true },
		"paused":            func(n *Node, _ *Change) { n.Held = true },
		"behind in replay":  func(n *Node, _ *Change) { n.Received = n.Replayed + maxSwitchoverLag + 1 },
		"behind the leader": func(n *Node, c *Change) { c.End = n.Replayed + maxSwitchoverLag + 1 },
	} {
		slow := *follower
		in.Decree.Change.End = 0
		if slowDown(&slow, in.Decree.Change); in.countFailoverSlots(&slow) != 0 {
			t.Errorf("the slot of a follower that is %s counts", name)
		}
	}
}
