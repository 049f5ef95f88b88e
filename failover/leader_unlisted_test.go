package failover

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestUnlistedLeader(t *testing.T) {
	const unlisted = "the leader n1:5432 is no longer a configured node"
	down := func(w *world) { w.servers[0].up = false }
	for _, c := range []struct {
		name    string
		prepare func(w *world)
		leader  string
		blocked string
	}{
		{"it is healthy", func(*world) {}, "n1:5432", unlisted},
		{"it is healthy beside a restored server", func(w *world) { w.promoteByHand(w.servers[2]) }, "n1:5432", unlisted},
		{"it is healthy beside a follower without standby.signal", func(w *world) {
			w.servers[2].leader = true
			w.restart(w.servers[2])
		}, "n1:5432", unlisted},
		{"it has failed", down, "n1:5432", unlisted},
		{"it has failed beside a restored server", func(w *world) { down(w); w.promoteByHand(w.servers[2]) }, "n1:5432", unlisted},
		{"a single proxy has restarted beside a restored server", func(w *world) {
			down(w)
			w.promoteByHand(w.servers[2])
			w.restartProxies()
			w.decree, w.mayWrite = Decree{}, make([]bool, w.voters)
		}, "n1:5432", unlisted},
		{"it is declared dead", func(w *world) { down(w); w.dead = []Declaration{{Address: "n1:5432"}} }, "n2:5432", ""},
		{"another tool has replaced it", func(w *world) { down(w); w.settings.Mode = Observe; w.promoteByHand(w.servers[1]) }, "n2:5432", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorldWithStaleFollower(t)
			w.runUntilStable()
			w.settings.MaxLost = 4999
			w.write(5000)
			w.receive(w.servers[1], w.servers[0].received)
			c.prepare(w)
			w.injectBug = func(in *Input) { in.Nodes = slices.Delete(in.Nodes, 0, 1) }
			w.advance(time.Second)
			last := w.runUntilStable()
			if w.decree.Leader != c.leader || !strings.Contains(last.Why, c.blocked) || last.Blocked != (c.blocked != "") {
				t.Errorf("leader %q, want %q, blocked %q; last %+v\n%s", w.decree.Leader, c.leader, c.blocked, last, strings.Join(w.log, "\n"))
			}
			if in := w.buildInput(); last.Blocked && !strings.Contains(in.adviseOnBlockedStep(last), "lsnproxy server dead n1:5432") {
				t.Errorf("the advice is %q", in.adviseOnBlockedStep(last))
			}
		})
	}
}

func TestLeaderKeepsLeadingUnderANewAddress(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.runUntilStable()
	in := w.buildInput()
	in.Nodes[0].Address, in.Nodes[0].Identity = "renamed:5432", Identity{Run: 4242} // it has restarted too
	for _, n := range []*Node{&in.Nodes[0], {Address: "renamed:5432", Failed: "connection refused"}} {
		if got := in.buildAgentResponse(n, agentproto.Request{Timeline: 1}, 0); got.Fence != "" || got.OtherLeader != "" {
			t.Errorf("its agent is told %+v", got)
		}
	}
	end := in.Nodes[1].Received
	in.Nodes[0].Senders, in.Nodes[0].Checkpoint = w.senders(w.servers[0]), end-120
	if !Next(in).Blocked {
		t.Error("it is taken for the leader while the followers stream from another server")
	}
	in.Nodes[1].Streaming, in.Nodes[2].Streaming = false, false
	if in.Acked = []lsn.Position{{Timeline: 1, LSN: end}}; !Next(in).Blocked {
		t.Error("it is taken for the leader although a commit follows its checkpoint")
	}
	in.Acked = nil
	for _, checkpoint := range []lsn.LSN{0, end - 500, end, end + 500} {
		if in.Nodes[0].Checkpoint = checkpoint; !Next(in).Blocked {
			t.Errorf("a copy with a checkpoint at %v is taken for the leader", checkpoint)
		}
	}
	if advice := in.adviseOnBlockedStep(Next(in)); !strings.Contains(advice, "lsnproxy server adopt renamed:5432") {
		t.Errorf("the advice is %q", advice)
	}
	if s, _, err := in.planAdoptCommand("renamed:5432", false); err != nil || s.Decree.Leader != "renamed:5432" {
		t.Errorf("adopt: %+v, %v", s, err)
	}
	behind := in
	behind.Acked = []lsn.Position{{Timeline: 1, LSN: in.Nodes[0].Received + 1}}
	if _, _, err := behind.planAdoptCommand("renamed:5432", true); err == nil {
		t.Error("a server without an acknowledged commit is adopted on the same timeline")
	}
	in.Nodes[0].Checkpoint = end - 120
	for range 2 {
		in.Decree = Next(in).Decree
	}
	if in.Decree.Leader != "renamed:5432" || in.Decree.Timeline != w.decree.Timeline {
		t.Errorf("the record is %+v", in.Decree)
	}
}

func TestUnlistedLeaderCanBeDeclaredDeadOnceNoFollowerStreams(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.runUntilStable()
	for _, streaming := range []bool{true, false} {
		in := w.buildInput()
		in.Nodes = in.Nodes[1:]
		in.Nodes[0].Streaming, in.Nodes[1].Streaming = streaming, false
		if _, _, err := in.planDeclareDead("n1:5432", false); (err != nil) != streaming {
			t.Errorf("streaming %v: %v", streaming, err)
		}
	}
}

func TestNewAddressDoesNotMakeARivalTheLeader(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.runUntilStable()
	w.servers[2].leader = true
	w.restart(w.servers[2])
	for restarted, want := range map[bool]string{false: "renamed:5432", true: ""} {
		in := w.buildInput()
		if in.Nodes[0].Address = "renamed:5432"; restarted {
			in.Nodes[0].Identity = Identity{Run: 4242}
		}
		if s := Next(in); s.Decree.Leader != want || s.Blocked != restarted {
			t.Errorf("restarted %v: %+v", restarted, s)
		}
	}
}

func TestCopyOfTheClusterDoesNotReplaceAnUnlistedLeader(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.runUntilStable()
	w.servers[0].up = false
	w.promoteByHand(w.servers[1])
	for _, isCopy := range []bool{false, true} {
		in := w.buildInput()
		in.Nodes = in.Nodes[1:]
		in.Nodes[1].Timeline, in.Nodes[1].History = in.Nodes[0].Timeline, in.Nodes[0].History
		if isCopy {
			in.Nodes[0].Address, in.Nodes[0].Identity = "staging:5432", Identity{Run: 4242}
		}
		if s := Next(in); s.Blocked != isCopy {
			t.Errorf("copy %v: %+v", isCopy, s)
		}
	}
}
