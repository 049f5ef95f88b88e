package failover

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// storeSync does what the Runner does before each step.
func (w *world) storeSync(in *Input) {
	if next, changed := in.planStoredSyncUpdate(); changed {
		w.stored = next
		w.stores++
	}
}

// restartProxies simulates a restart of all proxies, which keep only the replicated state.
func (w *world) restartProxies() {
	w.replaceCoordinator()
	w.sight, w.leaderSeenAt, w.acked = Sight{}, 0, nil
}

// cutPower stops all servers and restarts the proxies. It then starts the given servers.
func (w *world) cutPower(returning ...int) {
	for _, s := range w.servers {
		s.up, s.running, s.frozen = false, false, false
	}
	w.restartProxies()
	w.advance(time.Second)
	for _, i := range returning {
		w.servers[i].up = true
	}
}

// cutPowerBeforeNewLeaderIsStored makes n2 the leader, with the set of n1 still stored. Only n3 returns.
func (w *world) cutPowerBeforeNewLeaderIsStored() {
	stored := *w.stored
	w.killLeader(0)
	w.runFor(2 * w.settings.Timeout)
	w.expectLeader("n2:5432")
	w.cutPower(2)
	w.stored = &stored
}

// startAsFollower starts a server as its agent does: with all its WAL, but never as a leader.
func (s *server) startAsFollower() {
	if s.leader {
		s.leader, s.upstream = false, "nowhere:1"
	}
	s.up, s.running, s.frozen = true, false, false
}

func (w *world) runAndExpectLeader(want string) Step {
	w.t.Helper()
	w.advance(time.Millisecond)
	w.advance(time.Millisecond)
	last := w.runUntilStable()
	if w.decree.Leader != want || last.Blocked != (want == "") {
		w.fail("leader %q, want %q; last step %+v", w.decree.Leader, want, last)
	}
	return last
}

// After a power cut, a follower is promoted exactly if the stored set proves that this is safe,
// however much has changed since it was stored.
func TestSyncPlanAfterPowerCut(t *testing.T) {
	for _, c := range []struct {
		name, rule string
		prepare    func(w *world)
		leader     string // "" if the failover is blocked
	}{
		{"all followers return", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.cutPower(1, 2)
		}, "n3:5432"},
		{"control: nothing is stored", "ANY 1 (n2, n3)", func(w *world) {
			w.cutPower(1, 2)
			w.stored = nil
		}, ""},
		{"the stored set is that of an earlier leader", "ANY 1 (n2, n3)", func(w *world) {
			w.cutPower(1, 2)
			w.stored.Timeline--
		}, ""},
		{"the same, and the leader returns as a follower", "ANY 1 (n2, n3)", func(w *world) {
			w.cutPowerBeforeNewLeaderIsStored()
			w.servers[1].startAsFollower()
		}, "n2:5432"},
		{"the same, but the leader is rebuilt", "ANY 1 (n2, n3)", func(w *world) {
			w.cutPowerBeforeNewLeaderIsStored()
			w.rebuild(w.servers[1], w.servers[2])
		}, ""},
		{"the follower with the last commit stays down", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.cutPower(1)
		}, ""},
		{"the follower with the last commit is rebuilt", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.cutPower(1)
			w.rebuild(w.servers[2], w.servers[1])
		}, ""},
		{"only the leader returns, as a follower", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.cutPower()
			w.servers[0].startAsFollower()
		}, "n1:5432"},
		{"a rebuilt follower returns at the leader's address", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.cutPower(1)
			w.rebuild(w.servers[0], w.servers[1])
		}, ""},
		{"a standby reconnected just before", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[2].up = false
			w.advance(time.Second)
			w.advance(time.Second)
			w.stored = nil
			w.step()
			w.servers[2].up = true
			w.writeTo(2)
			w.cutPower(1)
		}, ""},
		{"fewer standbys were required just before", "ANY 2 (n2, n3)", func(w *world) {
			w.servers[0].names = "ANY 1 (n2, n3)"
			w.writeTo(2)
			w.cutPower(1)
		}, ""},
		{"another standby was listed just before", "ANY 1 (n2)", func(w *world) {
			w.servers[0].names = "ANY 1 (n3)"
			w.writeTo(2)
			w.cutPower(1)
		}, ""},
		{"a standby is not one of the nodes", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[2].unconfigured = true
			w.restartProxies()
			w.advance(time.Second)
			w.runUntilStable()
			w.writeTo(2)
			w.cutPower(1, 2)
		}, ""},
		{"a standby was down when the proxies last started", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(1)
			w.servers[2].up = false
			w.restartProxies()
			w.advance(time.Second)
			w.runUntilStable()
			w.cutPower(1, 2)
		}, "n2:5432"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newSyncWorld(t, 3, c.rule)
			c.prepare(w)
			w.runAndExpectLeader(c.leader)
			if s := w.serverAt(c.leader); s != nil && !strings.HasPrefix(s.names, "ANY 1") {
				t.Errorf("the new leader has synchronous_standby_names = %q", s.names)
			}
		})
	}
}

// A coordinator of release 0.2.0 does not know the rule for a stored set. It refuses a state that
// has no field "at".
func TestStoredSyncLooksUnusableToOlderRelease(t *testing.T) {
	w := newSyncWorld(t, 3, "ANY 2 (n2, n3)")
	w.cutPower(1)
	w.runAndExpectLeader("")
	text, err := json.Marshal(w.decree.Change.Sync)
	must(t, err)
	if strings.Contains(string(text), `"at"`) || !strings.Contains(string(text), `"names":"ANY 2`) {
		t.Errorf("the leader record has %s", text)
	}
}

// Commits, a standby's disconnection and a restart of the proxies cause no write.
func TestSyncIsStoredOnlyWhenItChanges(t *testing.T) {
	w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
	expectStores := func(what string, want bool, change func()) {
		t.Helper()
		before := w.stores
		change()
		for range 5 {
			w.write(100)
			w.advance(time.Second)
			w.runUntilStable()
		}
		if got := w.stores - before; got > 0 != want || got > 3 {
			t.Errorf("%s: %d writes", what, got)
		}
	}
	expectStores("commits", false, func() {})
	expectStores("a standby stops", false, func() { w.servers[2].up = false })
	expectStores("the proxies restart", false, w.restartProxies)
	expectStores("the standby is rebuilt", true, func() { w.rebuild(w.servers[2], w.servers[0]); w.servers[2].name = "n3" })
	expectStores("the setting changes", true, func() { w.servers[0].names = "ANY 2 (n2, n3)" })
}

// A single proxy starts without a leader record, and has only the stored set.
func TestSingleProxyResumesStoredLeader(t *testing.T) {
	for _, c := range []struct {
		name    string
		prepare func(w *world)
		leader  string
	}{
		{"the leader stays down", func(*world) {}, "n3:5432"},
		{"the leader returns", func(w *world) { w.servers[0].up = true }, "n1:5432"},
		{"async, and the leader stays down", func(w *world) { w.settings.Sync = false }, ""},
		{"async, and the leader returns as a follower", func(w *world) {
			w.settings.Sync, w.servers[1].up, w.servers[2].up = false, false, false
			w.servers[0].startAsFollower()
		}, "n1:5432"},
		{"a follower has seen a later timeline", func(w *world) { w.servers[1].timeline = 2 }, ""},
		{"the server on a later timeline was fenced as a rival", func(w *world) {
			w.servers[0].startAsFollower()
			w.servers[1].timeline, w.injectBug = 2, func(in *Input) { in.Nodes[1].WasRival = true }
		}, "n1:5432"},
		{"only an earlier leader responds", func(w *world) {
			w.stored.Leader, w.stored.Timeline, w.servers[0].up = "n2:5432", 2, true
			w.servers[1].up, w.servers[2].up, w.lastAcked = false, false, commit{}
		}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
			w.writeTo(2)
			w.cutPower(1, 2)
			w.decree, w.mayWrite = Decree{}, make([]bool, w.voters)
			c.prepare(w)
			w.runAndExpectLeader(c.leader)
		})
	}
}

// No acknowledged commit is lost, whatever happens between the last write of the set and a power
// cut, and whichever servers return or are rebuilt.
func TestSyncPlanHoldsAfterPowerCut(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) { runRandomPowerCut(rt, rt, nil) })
	t.Run("control: the stored set is trusted like a recent one", func(t *testing.T) {
		found := &failureRecorder{filter: "acknowledged"}
		trust := func(in *Input) {
			if in.Stored != nil {
				s := *in.Stored
				s.Sync.At, s.Sync.StoredAt, in.Stored = s.Sync.StoredAt, 0, &s
			}
		}
		for seed := 0; seed < 5000 && found.first == ""; seed++ {
			rapid.Custom(func(rt *rapid.T) int { runRandomPowerCut(rt, found, trust); return 0 }).Example(seed)
		}
		if found.first == "" {
			t.Error("not found")
		}
	})
}

func runRandomPowerCut(rt *rapid.T, j failureReporter, injectBug func(*Input)) {
	rules := rapid.SampledFrom([]string{"ANY 1 (n2, n3)", "ANY 2 (n2, n3, n4)", "FIRST 1 (n3, n2)", "ANY 1 (*)", "n2", "n4"})
	w := newSyncWorld(j, 4, rules.Draw(rt, "rule"))
	followers := w.servers[1:]
	for round := range 2 {
		for _, s := range followers {
			s.up = rapid.IntRange(0, 3).Draw(rt, "up") > 0
		}
		if rapid.Bool().Draw(rt, "changed") {
			w.servers[0].names = rules.Draw(rt, "rule")
		}
		w.checkServers()
		w.write(10)
		for _, s := range followers {
			if w.isStreaming(s) && rapid.Bool().Draw(rt, "receives") {
				w.receive(s, w.servers[0].received)
			}
		}
		if round == 0 { // the changes of the second round are never stored
			w.step()
		}
	}
	w.cutPower()
	w.injectBug = injectBug
	for _, s := range w.servers {
		switch from := rapid.SampledFrom(followers).Draw(rt, "from"); rapid.IntRange(0, 4).Draw(rt, "fate") {
		case 0:
		case 1:
			w.rebuild(s, from)
		default:
			if !s.leader || rapid.Bool().Draw(rt, "agent") {
				s.startAsFollower()
			}
		}
	}
	w.advance(0)
	w.advance(0)
	w.runUntilStable()
}

// With agents, no single fault needs an operator, even if it comes before the coordinator has
// reacted to the last repair.
func TestSyncPlanSurvivesSingleFaults(t *testing.T) {
	for seed := range uint64(20) {
		random := rand.New(rand.NewPCG(seed, 0))
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		for range 50 {
			w.write(10)
			s := w.servers[random.IntN(3)]
			fault := random.IntN(5)
			w.log = append(w.log[max(0, len(w.log)-30):], fmt.Sprintf("seed %d: fault %d on %s", seed, fault, s.address))
			switch fault {
			case 0:
				s.up = false
			case 1:
				s.frozen = true
			case 2:
				s.startAsFollower()
			case 3:
				w.restartProxies()
			case 4:
				w.cutPower()
			}
			w.advance(time.Second)
			w.write(10)
			if random.IntN(2) == 0 && fault != 4 {
				w.runUntilStable()
			}
			w.repairAsAgents()
			if t.Failed() {
				return
			}
		}
	}
}

// repairAsAgents ends all faults, and returns as soon as the last follower streams again.
func (w *world) repairAsAgents() {
	for _, s := range w.servers {
		if !s.up || s.frozen && s.leader {
			s.startAsFollower()
		}
		s.frozen = false
	}
	w.advance(0)
	if leader := w.serverAt(w.decree.Leader); leader == nil || !leader.leader || w.decree.Change != nil {
		for range 3 { // the model's reports count silence only as time advances
			w.advance(w.settings.Timeout / 2)
		}
		if last := w.runUntilStable(); last.Blocked {
			w.fail("blocked although every server responds: %s", last.Why)
			return
		}
	}
	leader := w.serverAt(w.decree.Leader)
	for _, s := range w.servers {
		if s != leader && !w.isStreaming(s) {
			name := s.name
			w.rebuild(s, leader)
			s.name = name
			w.advance(0)
		}
	}
	w.advance(0)
}

// The proxy with the newest check of the leader may not have identified the standbys yet.
func TestSyncPlanCombinesReports(t *testing.T) {
	for _, combined := range []bool{true, false} {
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		w.injectBug = func(in *Input) {
			for i := range in.Sights {
				if s := &in.Sights[i].Sync; i == 0 || !combined {
					s.Clock, s.Standbys = s.Clock+1, slices.Clone(s.Standbys)
					for j := range s.Standbys {
						s.Standbys[j].Identity = Identity{}
					}
				}
			}
		}
		w.servers[0].up = false
		w.runAndExpectLeader(map[bool]string{true: "n2:5432"}[combined])
	}
}

// These states were safe, but could not be proved so.
func TestSyncPlanProceedsWhenAllRespond(t *testing.T) {
	t.Run("a standby that has just connected is still on the previous timeline", func(t *testing.T) {
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		w.writeTo(1)
		w.servers[0].up = false
		w.injectBug = func(in *Input) { in.Nodes[2].Timeline = 0 }
		w.runAndExpectLeader("n2:5432")
	})
	t.Run("a standby got its marker slot after the leader's last check, and restarted", func(t *testing.T) {
		w := newSyncWorld(t, 3, "ANY 1 (n2, n3)")
		w.rebuild(w.servers[2], w.servers[0])
		w.servers[2].name = "n3"
		w.advance(0)
		w.advance(0)
		w.writeTo(1)
		w.servers[0].up, w.servers[2].mark = false, markerSlotPrefix+"late"
		w.before = func(s Step) bool {
			if s.Do == StopReceiver && s.Node == "n2:5432" {
				w.servers[2].running = false
			}
			return true
		}
		w.runAndExpectLeader("n2:5432")
	})
	t.Run("a leader without synchronous standbys returns as a follower", func(t *testing.T) {
		w := newSyncWorld(t, 3, "")
		w.write(10)
		w.servers[0].up, w.servers[1].up, w.servers[2].up = false, false, false
		w.runAndExpectLeader("")
		w.servers[0].startAsFollower()
		w.runAndExpectLeader("n1:5432")
	})
}
