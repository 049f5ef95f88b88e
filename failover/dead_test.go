package failover

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

// isDead reports whether the server at address is declared dead.
func (w *world) isDead(address string) bool {
	return slices.ContainsFunc(w.dead, func(d Declaration) bool { return d.Address == address })
}

// expectCommand applies the result of an operator's command, and checks that its effect or its error
// contains want.
func (w *world) expectCommand(succeeds bool, want string, plan func(in Input) ([]Declaration, string, error)) {
	w.t.Helper()
	dead, text, err := plan(w.buildInput())
	if err != nil {
		text = err.Error()
	} else {
		w.dead = dead
	}
	if succeeds != (err == nil) || !strings.Contains(text, want) {
		w.fail("the command answers %q (error: %v), want %q", text, err != nil, want)
	}
}

func declareDead(address string, acceptLoss bool) func(Input) ([]Declaration, string, error) {
	return func(in Input) ([]Declaration, string, error) { return in.planDeclareDead(address, acceptLoss) }
}

func revive(address string) func(Input) ([]Declaration, string, error) {
	return func(in Input) ([]Declaration, string, error) { return in.planRevive(address) }
}

// loseTargetAfterPromotion fails the leader, and then its successor n2 right after the promotion.
func (w *world) loseTargetAfterPromotion() {
	w.t.Helper()
	w.servers[0].up = false
	w.before = func(s Step) bool {
		if s.Do != PromoteNode {
			return true
		}
		w.apply(s)
		w.serverAt(s.Node).up, w.before = false, nil
		return false
	}
	last := w.runAndExpectLeader("")
	in := w.buildInput()
	if remedy := in.adviseOnBlockedStep(last); !strings.Contains(remedy, "lsnproxy server dead n2:5432") {
		w.fail("the remedy is %q", remedy)
	}
}

// A dead target is replaced, and is ignored when it returns on a timeline with the leader's number.
func TestDeadTargetIsReplaced(t *testing.T) {
	w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
	w.loseTargetAfterPromotion()
	w.expectCommand(true, "new base backup", declareDead("n2:5432", false))
	w.restartProxies()
	w.runAndExpectLeader("n3:5432")

	w.servers[1].up = true
	epoch := w.decree.Epoch
	w.runAndExpectLeader("n3:5432")
	if w.decree.Epoch != epoch || w.servers[1].timeline != w.servers[2].timeline {
		t.Errorf("epoch %d after %d; timelines %d and %d", w.decree.Epoch, epoch, w.servers[1].timeline, w.servers[2].timeline)
	}
	control := w.buildInput()
	control.Dead = nil
	control.markDeadNodes()
	if s := Next(control); s.Do != ReadOnly {
		t.Errorf("control: without the declaration, two leaders lead to %+v", s)
	}
	w.expectCommand(false, "its own timeline 2", revive("n2:5432"))
	w.servers[1].startAsFollower()
	w.advance(time.Second)
	w.expectCommand(false, "its own timeline 2", revive("n2:5432"))

	w.servers[2].up = false
	w.runAndExpectLeader("") // n2 is the only follower on timeline 2
	w.servers[2].up = true
	w.runAndExpectLeader("n3:5432")

	w.rebuild(w.servers[1], w.servers[2])
	w.advance(time.Second)
	w.advance(time.Second)
	w.expectCommand(true, "no longer", revive("n2:5432"))
	w.expectCommand(false, "not declared dead", revive("n2:5432"))
}

// A dead target is not adopted even if it is the only server that accepts writes.
func TestDeadTargetIsNotAdopted(t *testing.T) {
	w := newWorld(t, 2, 3)
	w.storeSync(new(w.buildInput()))
	w.loseTargetAfterPromotion()
	w.expectCommand(true, "declared dead", declareDead("n2:5432", false))
	w.runAndExpectLeader("")
	w.servers[1].up = true
	w.runAndExpectLeader("")
	w.expectCommand(true, "no longer", revive("n2:5432")) // no other server was promoted
	w.runAndExpectLeader("n2:5432")
}

func TestDeadServerWithOnlyCopyNeedsConsent(t *testing.T) {
	for name, lose := range map[string]func(w *world){
		"the target":        (*world).loseTargetAfterPromotion,
		"a standby":         func(w *world) { w.servers[0].up, w.servers[1].up = false, false },
		"after a power cut": func(w *world) { w.cutPower(2) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
			w.writeTo(1)
			lose(w)
			last := w.runAndExpectLeader("")
			in := w.buildInput()
			if remedy := in.adviseOnBlockedStep(last); !strings.Contains(remedy, "lsnproxy server dead n2:5432") {
				t.Errorf("the remedy is %q", remedy)
			}
			w.expectCommand(true, "declared dead", declareDead("n1:5432", true))
			w.runAndExpectLeader("") // giving up the leader does not give up n2
			w.expectCommand(false, "--accept-data-loss", declareDead("n2:5432", false))
			w.runAndExpectLeader("")
			w.expectCommand(true, "DATA LOSS ACCEPTED", declareDead("n2:5432", true))
			w.lastAcked = commit{}
			w.runAndExpectLeader("n3:5432")
		})
	}
}

// A declaration that was made while the leader worked accepts no loss in a later failover.
func TestEarlierDeclarationAcceptsNoLoss(t *testing.T) {
	t.Run("the server stays down", func(t *testing.T) {
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		w.servers[1].up = false
		w.advance(time.Second)
		w.expectCommand(true, "declared dead", declareDead("n2:5432", false))
		w.advance(time.Second)
		w.runUntilStable()
		w.cutPower(2)
		w.runAndExpectLeader("n3:5432")
	})
	t.Run("the server still confirms commits", func(t *testing.T) {
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		w.expectCommand(true, "declared dead", declareDead("n2:5432", true))
		w.writeTo(1)
		w.servers[0].up = false
		w.runAndExpectLeader("")
	})
}

func TestDeclareLeaderDead(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.expectCommand(false, "not one of the nodes", declareDead("n9:5432", false))
	w.expectCommand(false, "it is the leader and responds", declareDead("n1:5432", true))
	w.servers[0].up = false
	w.advance(time.Second)
	w.expectCommand(false, "has not lost contact", declareDead("n1:5432", true))
	w.advance(w.settings.Timeout)
	w.expectCommand(true, "declared dead", declareDead("n1:5432", false))
	w.servers[0].up = true
	w.runAndExpectLeader("n2:5432")
}

func TestFindOlderProxies(t *testing.T) {
	state := &election.State{Members: []election.Member{
		{ID: "new", Health: election.Alive}, {ID: "old", Health: election.Alive}, {ID: "stopped", Health: election.Left},
	}}
	current, err := json.Marshal(Sight{HonorsDead: true})
	must(t, err)
	reports := []election.Report{{Member: "new", Body: current}, {Member: "old", Body: []byte("{}")}, {Member: "stopped", Body: []byte("{}")}}
	if got := findOlderProxies(state, reports); !slices.Equal(got, []string{"old"}) {
		t.Errorf("got %v", got)
	}
}

func TestBlockedFailoverSuggestsRevivingARunningFollower(t *testing.T) {
	for name, c := range map[string]struct {
		change func(in *Input)
		want   bool
	}{
		"it runs":       {func(*Input) {}, true},
		"it is down":    {func(in *Input) { in.Nodes[2].Failed = "down" }, false},
		"it was chosen": {func(in *Input) { in.Dead[0].TargetOn = 2 }, false},
	} {
		in := newAgentInput()
		in.setChange(Failover, Fence, "")
		in.Nodes[0].Failed, in.Nodes[2].Dead, in.Dead = "down", true, make([]Declaration, 1)
		in.Dead[0].Address = "n3:5432"
		c.change(in)
		if advice := in.adviseOnBlockedStep(in.newBlockedStep("sync")); strings.Contains(advice, "server revive n3:5432") != c.want {
			t.Errorf("%s: %s", name, advice)
		}
	}
}
