package failover

import (
	"strings"
	"testing"
)

// newOpenChoice returns an input without a leader record. n1 leads timeline 2, and n2 leads timeline 3. n3 has followed n1, and is down.
func newOpenChoice() (in *Input, older, newer *Node) {
	in = newAgentInput()
	older, newer = &in.Nodes[0], &in.Nodes[1]
	in.Decree, older.Followed, older.Led = Decree{}, true, older.Seen
	newer.Follower, newer.Streaming, newer.Timeline, newer.firstLed = false, false, 3, older.Seen-1
	stopNode(in, &in.Nodes[2])
	return in, older, newer
}

func stopNode(in *Input, n *Node) { *n = n.Without(in.Now, Closed, "connection refused") }

func TestChoiceWithoutARecordOutlastsRestarts(t *testing.T) {
	sample := func(n *Node, change func(*Node)) {
		next := Node{Address: n.Address, System: n.System, Timeline: n.Timeline, Seen: n.Seen + 1, Received: n.Received, Replayed: n.Replayed + 1}
		change(&next)
		*n = next.After(n)
	}
	asFollower := func(n *Node) { n.Follower = true }
	for name, c := range map[string]struct {
		event   func(in *Input, older *Node)
		blocked bool
	}{
		"both run":         {func(*Input, *Node) {}, true},
		"the older stops":  {stopNode, true},
		"it is a follower": {func(_ *Input, o *Node) { sample(o, asFollower); sample(o, asFollower) }, true},
		"it leads again":   {func(_ *Input, o *Node) { sample(o, asFollower); sample(o, func(*Node) {}) }, true},
		"the newer has a follower": {func(in *Input, _ *Node) {
			in.Nodes[2].Failed, in.Nodes[2].Streaming, in.Nodes[2].Timeline = "", true, 3
		}, true},
		"it never had a follower": {event: func(_ *Input, o *Node) { o.Followed = false }},
		"it stopped before the promotion": {event: func(in *Input, o *Node) {
			stopNode(in, o)
			in.Nodes[1].firstLed = 0
			sample(&in.Nodes[1], func(n *Node) { n.Seen = o.Led + 1 })
		}},
		"the older stops, and the newer is promoted again": {func(in *Input, o *Node) {
			stopNode(in, o)
			sample(&in.Nodes[1], func(n *Node) { n.Timeline++ })
		}, true},
		"both are followers, and the newer leads first": {func(in *Input, o *Node) {
			sample(o, asFollower)
			sample(&in.Nodes[1], asFollower)
			sample(&in.Nodes[1], func(*Node) {})
		}, true},
		"it is rejoined": {event: func(_ *Input, o *Node) {
			sample(o, func(n *Node) { n.Follower, n.Streaming, n.Timeline = true, true, 3 })
		}},
		"Patroni has replaced it": {event: func(in *Input, _ *Node) { in.Mode, in.Nodes[1].hasPatroniLock = Observe, true }},
		"it is declared dead":     {event: func(_ *Input, o *Node) { o.Dead = true }},
	} {
		in, older, newer := newOpenChoice()
		c.event(in, older)
		if s := in.adoptExistingLeader(); s.Blocked != c.blocked || !c.blocked && s.Decree.Leader != newer.Address {
			t.Errorf("%s: %+v", name, s)
		}
		if _, _, err := in.planAdoptCommand(newer.Address, true); c.blocked && err != nil {
			t.Errorf("%s: an operator cannot choose the newer timeline: %v", name, err)
		}
	}
}

func TestOlderPrimaryCanBeChosenAfterTheNewerHasStopped(t *testing.T) {
	for _, mode := range []Mode{Promote, Observe} {
		for name, change := range map[string]func(*Input, *Node){
			"it is down":       stopNode,
			"it is a follower": func(_ *Input, n *Node) { n.Follower, n.Wrote, n.LedSince = true, 1, 0 },
		} {
			in, older, newer := newOpenChoice()
			in.Mode = mode
			change(in, newer)
			if s := in.adoptExistingLeader(); !s.Blocked || !strings.Contains(in.adviseOnBlockedStep(s), "server adopt") {
				t.Errorf("%v, %s: %+v, with the hint %q", mode, name, s, in.adviseOnBlockedStep(s))
			}
			if s, _, err := in.planAdoptCommand(older.Address, false); err != nil || s.Decree.Leader != older.Address {
				t.Errorf("%v, %s: %+v, %v", mode, name, s, err)
			}
		}
	}
}

func TestDeclaringTheOlderPrimaryDeadNeedsTheFlag(t *testing.T) {
	for _, accepts := range []bool{false, true} {
		in, older, _ := newOpenChoice()
		stopNode(in, older)
		if _, effect, err := in.planDeclareDead(older.Address, accepts); (err == nil) != accepts || accepts && !strings.Contains(effect, "DATA LOSS") {
			t.Errorf("with the flag %t: %q, %v", accepts, effect, err)
		}
	}
}

func TestOlderPrimaryIsNotFencedWhileItCanBeChosen(t *testing.T) {
	for _, followed := range []bool{true, false} {
		in, older, _ := newOpenChoice()
		older.Followed = followed
		if why := in.explainAgentFence(older, older.Timeline, in.Now); (why == "") != followed {
			t.Errorf("followed = %t: %q", followed, why)
		}
	}
}
