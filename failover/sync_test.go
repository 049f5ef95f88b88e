package failover

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// newSyncWorld returns a world with durability sync in which the leader's synchronous_standby_names
// is rule.
func newSyncWorld(t failureReporter, servers int, rule string) *world {
	w := newWorld(t, servers, 3)
	w.settings.Sync = true
	w.servers[0].names = rule
	w.runUntilStable()
	w.write(5000)
	w.advance(time.Second)
	return w
}

// writeTo commits a write that only the given followers receive.
func (w *world) writeTo(followers ...int) {
	w.checkServers()
	w.write(10)
	for _, i := range followers {
		w.receive(w.servers[i], w.servers[0].received)
	}
}

// Whatever names and addresses the servers take, no acknowledged commit is lost, and a standby that
// has all commits is promoted.
func TestSyncPlan(t *testing.T) {
	rebuildWhilePostponed := func(w *world) {
		w.servers[0].up, w.servers[2].up = false, false
		w.advance(time.Second)
		w.runUntilStable()
		w.rebuild(w.servers[2], w.servers[1])
		w.advance(time.Second)
		w.advance(time.Second)
	}
	for _, c := range []struct {
		name, rule string
		prepare    func(w *world)
		leader     string // "" if the failover is blocked
	}{
		{"a standby that had just come back is rebuilt while the failover is postponed", "ANY 1 (n1, n2, n3)", func(w *world) {
			w.settings.RequireStandby, w.servers[2].up = true, false
			w.advance(time.Second)
			w.servers[2].up, w.servers[2].starting = true, true
			w.writeTo(2)
			rebuildWhilePostponed(w)
		}, ""},
		{"a standby that was down throughout is rebuilt while the failover is postponed", "ANY 1 (n1, n2, n3)", func(w *world) {
			w.settings.RequireStandby, w.servers[2].up = true, false
			w.advance(time.Second)
			w.advance(time.Second)
			w.advance(time.Second)
			rebuildWhilePostponed(w)
		}, "n2:5432"},
		{"a follower is built where the old leader was", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.servers[0].up, w.servers[2].up = false, false
			w.runUntilStable()
			w.rebuild(w.servers[0], w.servers[1])
		}, ""},
		{"a follower is built where the one with the last commit was", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.servers[0].up, w.servers[2].up = false, false
			w.runUntilStable()
			w.rebuild(w.servers[2], w.servers[1])
			w.servers[2].name = "n3"
		}, ""},
		{"another server has the name of the one with the last commit", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[3].name = "n3"
			w.advance(time.Second)
			w.writeTo(2)
			w.servers[0].up, w.servers[2].up = false, false
		}, ""},
		{"one that is none of the nodes has the last commit", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[2].up = false
			w.servers[3].unconfigured, w.servers[3].name = true, "n3"
			w.replaceCoordinator()
			w.advance(time.Second)
			w.writeTo(3)
			w.servers[0].up, w.servers[2].up = false, true
		}, ""},
		{"it returns", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.servers[0].up, w.servers[2].up = false, false
			w.runUntilStable()
			w.servers[2].up = true
		}, "n2:5432"}, // n3 has just restarted, so n2 receives the commit from it
		{"only the second is synchronous", "FIRST 1 (n3, n2)", func(w *world) {
			w.servers[0].up = false
		}, "n3:5432"},
		{"one that is not listed comes first", "ANY 1 (n3)", func(w *world) {
			w.servers[0].up = false
		}, "n3:5432"},
		{"one that is not listed has more", "ANY 1 (n3)", func(w *world) {
			w.writeTo(1)
			w.servers[0].up = false
		}, "n2:5432"},
		{"a listed one has been away", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[2].up = false
			w.advance(time.Second)
			w.write(10)
			w.advance(time.Second)
			w.servers[0].up = false
		}, "n2:5432"},
		{"a listed one has been away, and only it has what was committed before", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.servers[2].up = false
			w.checkServers()
			w.servers[0].up = false
		}, ""},
		{"a listed one was away and may have been back", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[2].up = false
			w.advance(time.Second)
			w.servers[2].up, w.servers[2].starting = true, true
			w.seen[0].Failed, w.servers[0].frozen = "no answer", true
			w.checkServers()
			w.servers[0].frozen = false
			w.write(10)
			w.receive(w.servers[2], w.servers[0].received)
			w.servers[0].up, w.servers[2].up = false, false
		}, ""},
		{"the old leader has the name of the one that was promoted", "ANY 1 (n2, n3)", func(w *world) {
			w.servers[0].up = false
			w.runUntilStable()
			w.rebuild(w.servers[0], w.servers[1])
			w.advance(time.Second)
			w.write(10)
			w.advance(time.Second)
			w.servers[1].up = false
		}, "n3:5432"},
		{"the old leader's own log is there, as a follower's", "ANY 1 (n2, n3)", func(w *world) {
			w.writeTo(2)
			w.servers[0].up, w.servers[2].up = false, false
			w.runUntilStable()
			w.servers[0].up, w.servers[0].leader, w.servers[0].upstream = true, false, "nowhere:1"
		}, "n1:5432"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newSyncWorld(t, 4, c.rule)
			c.prepare(w)
			w.advance(time.Millisecond)
			w.advance(time.Millisecond)
			last := w.runUntilStable()
			if w.decree.Leader != c.leader || last.Blocked != (c.leader == "") {
				t.Errorf("leader %q, want %q; last %+v\n%s", w.decree.Leader, c.leader, last, strings.Join(w.log, "\n"))
			}
		})
	}
}

// No acknowledged commit is lost while servers are randomly rebuilt, renamed, stopped and started.
func TestSyncPlanHolds(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) { runRandomSyncHistory(rt, rt, nil) })
}

func runRandomSyncHistory(rt *rapid.T, j failureReporter, injectBug func(*Input)) {
	rule := rapid.SampledFrom([]string{"ANY 1 (n1, n2, n3)", "ANY 1 (n2, n3)", "FIRST 1 (n3, n2)", "ANY 2 (n2, n3, n4)", "FIRST 2 (*)", "n2"}).Draw(rt, "rule")
	w := newSyncWorld(j, rapid.IntRange(2, 4).Draw(rt, "servers"), rule)
	w.injectBug = injectBug
	w.servers[len(w.servers)-1].unconfigured = len(w.servers) > 2 && rapid.Bool().Draw(rt, "unconfigured")
	w.replaceCoordinator()
	w.checkServers()
	losses := rapid.Bool().Draw(rt, "losses")
	if losses {
		w.applyRandomLosses(rt)
	} else {
		w.applyRandomEvents(rt, 15)
	}
	for _, s := range w.servers {
		s.frozen = false
	}
	w.advance(0)
	w.advance(0)
	if last := w.runUntilStable(); last.Blocked && losses && w.hasProvablyCompleteStandby() {
		w.fail("a complete standby lives, and nobody leads: %s", last.Why)
	}
}

// applyRandomLosses runs rounds of the worst case: the leader and some followers fail while not all
// have the last commit. Then some servers return and others are rebuilt.
func (w *world) applyRandomLosses(rt *rapid.T) {
	likely := rapid.IntRange(0, 2)
	for range rapid.IntRange(1, 3).Draw(rt, "rounds") {
		leader := w.serverAt(w.decree.Leader)
		if leader == nil || !leader.leader {
			return
		}
		if likely.Draw(rt, "renamed") == 0 {
			w.servers[rapid.IntRange(0, len(w.servers)-1).Draw(rt, "who")].name = fmt.Sprintf("n%d", rapid.IntRange(1, 4).Draw(rt, "name"))
			w.runUntilStable()
		}
		for _, s := range w.servers {
			s.up = s.up && (s == leader || likely.Draw(rt, "away") > 0)
		}
		w.advance(time.Second)
		w.write(10)
		w.advance(time.Second)
		for _, s := range w.servers {
			if !s.up && !s.unconfigured && rapid.Bool().Draw(rt, "returns") { // only the leader could observe the return of an unconfigured server
				s.up, s.starting = true, true
			}
		}
		w.checkServers()
		w.write(10)
		for _, s := range w.servers {
			if w.isStreaming(s) && rapid.Bool().Draw(rt, "receives") {
				w.receive(s, w.serverAt(s.upstream).received)
			}
		}
		for _, s := range w.servers {
			s.up = s.up && s != leader && likely.Draw(rt, "lost") > 0
		}
		w.advance(time.Second)
		w.runUntilStable()
		for i, s := range w.servers {
			from := w.servers[rapid.IntRange(0, len(w.servers)-1).Draw(rt, "from")]
			switch {
			case s.up:
			case likely.Draw(rt, "stays away") == 0:
			case from.isResponsive() && rapid.Bool().Draw(rt, "rebuilt"):
				w.rebuild(s, from)
				if rapid.Bool().Draw(rt, "has its name") {
					s.name = fmt.Sprintf("n%d", i+1)
				}
			default:
				s.up, s.starting = true, true
			}
		}
		w.advance(time.Second)
		w.advance(time.Second)
		w.runUntilStable()
	}
}

// hasProvablyCompleteStandby reports whether the plan could know that a follower has every
// acknowledged commit. Enough of the listed standbys must be up and unchanged that one has the last
// commit. No other server may have reconnected unseen or hold an earlier commit alone, and all
// names must be unique.
func (w *world) hasProvablyCompleteStandby() bool {
	lost, names := 0, map[string]bool{}
	for _, h := range w.holders {
		i := slices.IndexFunc(w.servers, func(s *server) bool { return s.disk == h })
		if i < 0 || w.servers[i].unconfigured || !w.servers[i].isResponsive() || w.servers[i].leader {
			lost++
			continue
		}
	}
	furthest := lsn.LSN(0)
	for _, s := range w.servers {
		if s.isResponsive() && !s.leader && !s.unconfigured {
			furthest = max(furthest, s.received)
		}
	}
	if furthest < w.sight.Sync.Least { // the leader or its synchronous_standby_names was very recent
		return false
	}
	for _, s := range w.servers {
		if names[s.name] {
			return false
		}
		names[s.name] = true
		from := w.serverAt(s.upstream)
		if !s.isResponsive() && !slices.Contains(w.holders, s.disk) && (from != nil && from.unconfigured || max(s.started, w.began) >= w.leaderSeenAt || furthest < w.sight.End) {
			return false
		}
	}
	return !w.uncertain && len(w.holders) >= w.needed && w.needed > 0 && lost < w.needed
}

// The random histories detect injected bugs, such as identifying servers by name.
func TestSyncPlanFindsBugs(t *testing.T) {
	for name, injectBug := range map[string]func(*Input){
		"known by name": func(in *Input) {
			for i := range in.Nodes {
				in.Nodes[i].Identity = Identity{Mark: in.Nodes[i].Name}
			}
			for i := range in.Sights {
				identifyByName(&in.Sights[i].Sync)
			}
			if c := in.Decree.Change; c != nil {
				changed := *c
				identifyByName(&changed.Sync)
				in.Decree.Change = &changed
			}
		},
		"whoever was away is forgotten": func(in *Input) {
			for i := range in.Nodes {
				in.Nodes[i].Answered = 0
			}
		},
		"what those have that have left is forgotten": func(in *Input) {
			for i := range in.Sights {
				s := &in.Sights[i].Sync
				s.Least = 0
				s.Standbys = slices.DeleteFunc(slices.Clone(s.Standbys), func(s Standby) bool { return s.Left != 0 })
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			found := &failureRecorder{filter: "acknowledged"}
			for seed := 0; seed < 5000 && found.first == ""; seed++ {
				rapid.Custom(func(rt *rapid.T) int {
					runRandomSyncHistory(rt, found, injectBug)
					return 0
				}).Example(seed)
			}
			if found.first == "" {
				t.Error("not found")
			}
		})
	}
}

func identifyByName(s *Sync) {
	s.Standbys = slices.Clone(s.Standbys)
	for i := range s.Standbys {
		s.Standbys[i].Identity = Identity{Mark: s.Standbys[i].Name}
	}
}

// A proxy that is not the coordinator also sees the leader's silence grow, although it resets its
// epochState in every iteration.
func TestNonCoordinatorSeesSilence(t *testing.T) {
	r := New(nonCoordinator{}, Options{Nodes: []string{"n1:5432"}, Settings: Settings{Timeout: 60 * time.Millisecond}})
	r.allProbes()[0].mu.began = topology.Now()
	// Without its ticker, the stall detector takes each pause between two late polls for a stall.
	var ticker sync.WaitGroup
	t.Cleanup(ticker.Wait)
	ticker.Go(func() { r.stalls.run(t.Context()) })
	eventually(t, "the leader is silent", func() bool {
		r.planAndExecuteStep(t.Context())
		in, err := r.buildPlannerInput(r.decider.State())
		must(t, err)
		return in.Sights[0].Silent >= r.o.Timeout
	})
}

// nonCoordinator is the Decider of a proxy that is not the coordinator.
type nonCoordinator struct{ Decider }

func (nonCoordinator) State() *election.State {
	return &election.State{Decree: election.Decree{Epoch: 3, Leader: "n1:5432", Timeline: 1}}
}
func (nonCoordinator) IsFenced(uint64) bool         { return false }
func (nonCoordinator) Reports() []election.Report   { return nil }
func (nonCoordinator) Report(json.RawMessage) error { return nil }

func TestStandbyThatStreamedAfterTheLeadersLastCheckMayHaveCommits(t *testing.T) {
	for streamedAt, want := range map[float64]bool{80: false, 95: true} {
		in := newAgentInput()
		old, n := &in.Nodes[0], in.Nodes[2]
		old.Led, n.Seen = secondsAfterStart(90), secondsAfterStart(streamedAt)
		n = n.After(new(Node))
		next := in.Nodes[2]
		next.Streaming = false
		n = next.After(&n).Without(in.Now, Closed, "refused")
		in.Voters, in.Sights = 1, make([]Sight, 1)
		if got := in.mayHaveReconnected(&n, old); got != want {
			t.Errorf("after it streamed at %v s: %t", streamedAt, got)
		}
	}
}
