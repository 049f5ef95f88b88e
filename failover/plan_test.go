package failover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// killLeader stops the leader while the first follower lags the second by behind bytes.
func (w *world) killLeader(behind lsn.LSN) {
	w.write(5000)
	w.replicate()
	w.write(10)
	w.servers[1].received -= behind
	w.servers[1].replayed = w.servers[1].received
	w.servers[0].up = false
	w.checkServers()
}

func TestFailoverPlan(t *testing.T) {
	for _, c := range []struct {
		name    string
		prepare func(w *world)
		leader  string
		blocked string // expected substring of the reason; "" if the plan is not blocked
	}{
		{"the furthest", func(w *world) { w.killLeader(400) }, "n3:5432", ""},
		{"of equals the first", func(w *world) { w.killLeader(0) }, "n2:5432", ""},
		{"received counts, not replayed", func(w *world) {
			w.killLeader(400)
			w.servers[2].replayed, w.servers[2].slow = 2000, true
		}, "n3:5432", ""},
		{"slow replay that may not be hastened", func(w *world) {
			w.killLeader(400)
			w.servers[2].replayed, w.servers[2].slow = 2000, true
			w.servers[2].refuses[ResumeReplay] = "denied"
		}, "n3:5432", ""},
		{"an older timeline does not count", func(w *world) {
			w.killLeader(400)
			w.servers[2].timeline, w.decree.Timeline, w.sight.Timeline = 1, 2, 2
			w.servers[0].timeline, w.servers[1].timeline = 2, 2
			w.servers[0].upstream, w.servers[2].upstream = "", "nowhere:1"
			w.replaceCoordinator()
			w.checkServers()
		}, "n2:5432", ""},
		{"no rights to stop the receivers", func(w *world) {
			w.killLeader(400)
			w.servers[1].refuses[StopReceiver], w.servers[2].refuses[StopReceiver] = "denied", "denied"
		}, "n3:5432", ""},
		{"no rights to promote", func(w *world) {
			w.killLeader(400)
			for _, s := range w.servers {
				s.refuses[PromoteNode] = "permission denied for function pg_promote"
			}
		}, "", "permission denied for function pg_promote"},
		{"too much would be lost", func(w *world) {
			w.settings.MaxLost = 100
			w.write(5000)
			w.checkServers()
			w.servers[0].up = false
		}, "", "failover.max_lost_bytes is 100"},
		{"a follower that is gone had more", func(w *world) {
			w.settings.MaxLost = 100
			w.killLeader(400)
			w.servers[2].up = false
		}, "", "lacks 400 bytes"},
		{"a proxy has acknowledged more than anybody has seen", func(w *world) {
			w.settings.MaxLost = 100
			w.killLeader(0)
			w.acked = []lsn.Position{{Timeline: 2, LSN: 1 << 30}, {Timeline: 1, LSN: w.servers[1].received + 101}}
		}, "", "lacks 101 bytes"},
		{"a follower that is gone, and enough is left", func(w *world) {
			w.killLeader(400)
			w.servers[2].up = false
		}, "n2:5432", ""},
		{"all are required", func(w *world) {
			w.settings.RequireAll = true
			w.killLeader(400)
			w.servers[2].up = false
		}, "", "failover.require_all_followers"},
		{"nobody is left", func(w *world) {
			w.killLeader(0)
			w.servers[1].up, w.servers[2].up = false, false
		}, "", "no follower on timeline 1"},
		{"sync, and nobody was synchronous", func(w *world) {
			w.settings.Sync = true
			w.killLeader(0)
		}, "", "had no synchronous standby"},
		{"sync", func(w *world) {
			w.settings.Sync = true
			w.servers[0].names = `ANY 1 ("n2", "n3")`
			w.checkServers()
			w.killLeader(400)
		}, "n3:5432", ""},
		{"sync, and who may hold the last commit is gone", func(w *world) {
			w.settings.Sync = true
			w.servers[0].names = `ANY 1 ("n2", "n3")`
			w.checkServers()
			w.killLeader(0)
			w.servers[2].up = false
		}, "", "may be only with n3 (n3:5432)"},
		{"sync with both, one gone", func(w *world) {
			w.settings.Sync = true
			w.servers[0].names = `FIRST 2 (*)`
			w.checkServers()
			w.killLeader(0)
			w.servers[2].up = false
		}, "n2:5432", ""},
		{"frozen", func(w *world) { w.servers[0].frozen = true }, "n2:5432", ""},
		{"back before the end of the timeout", func(w *world) {
			w.servers[0].up = false
			w.advance(2 * time.Second)
			w.servers[0].up = true
		}, "n1:5432", ""},
		{"promoted externally", func(w *world) {
			w.storeSync(new(w.buildInput()))
			w.servers[0].up = false
			w.promoteByHand(w.servers[2])
		}, "n3:5432", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, 3, 3)
			c.prepare(w)
			last := w.runUntilStable()
			switch {
			case c.blocked == "" && (last.Blocked || w.decree.Leader != c.leader):
				t.Errorf("leader %q, want %s; last %+v", w.decree.Leader, c.leader, last)
			case c.blocked != "" && (!last.Blocked || !strings.Contains(last.Why, c.blocked)):
				t.Errorf("leader %q, want blocked: %s; last %+v", w.decree.Leader, c.blocked, last)
			default:
				return
			}
			t.Log(strings.Join(w.log, "\n"))
		})
	}
}

// The leader is not lost while a majority of the proxies can reach it or a follower hears from it.
func TestNotLost(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.servers[0].up = false
	w.advance(4 * time.Second)
	in := w.buildInput()
	in.Sights[1].Silent, in.Sights[2].Silent = 0, 0
	if s := Next(in); s.Phase != Suspect || s.Do != Wait {
		t.Errorf("one of three: %+v", s)
	}
	in = w.buildInput()
	n := &in.Nodes[2]
	n.Streaming, n.Receiving, n.Sender, n.Heard = true, true, "n1:5432", time.Second
	if s := Next(in); s.Phase != Agree || s.Do != Wait {
		t.Errorf("a follower hears from it: %+v", s)
	}
	n.Sender = "n2:5432"
	if s := Next(in); s.Do != Decide || s.Phase != Fence {
		t.Errorf("a follower hears from another follower: %+v", s)
	}
	n.Sender, n.Heard = "n1:5432", 4*time.Second
	if s := Next(in); s.Do != Decide || s.Phase != Fence {
		t.Errorf("a follower's last message is old: %+v", s)
	}
	in.Settings.Mode = Observe
	if s := Next(in); s.Do != Wait || s.Phase != Unled || !s.Blocked || !strings.Contains(in.adviseOnBlockedStep(s), "n2:5432") {
		t.Errorf("observing: %+v: %s", s, in.adviseOnBlockedStep(s))
	}
	in.Settings.Mode, in.Maintenance = Promote, true
	if s := Next(in); s.Do != Wait || s.Phase != Maintained || s.Blocked {
		t.Errorf("its restart was announced: %+v", s)
	}
}

// The former leader returns while the failover is blocked.
func TestReturn(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.settings.RequireAll = true
	w.killLeader(0)
	w.servers[2].up = false
	if s := w.runUntilStable(); !s.Blocked {
		t.Fatalf("not blocked: %+v", s)
	}
	w.servers[0].up = true
	w.advance(0)
	if s := w.runUntilStable(); s.Blocked || w.decree.Leader != "n1:5432" || w.decree.Timeline != 1 {
		t.Fatalf("%+v, %+v\n%s", s, w.decree, strings.Join(w.log, "\n"))
	}
	if f := w.servers[1]; f.detached || f.upstream != "n1:5432" {
		t.Errorf("a follower was left without a leader: %+v", f)
	}
	if len(w.records) != 1 || w.records[0].Trigger != Returned {
		t.Errorf("notes: %+v", w.records)
	}
}

func TestSwitchoverPlan(t *testing.T) {
	for _, c := range []struct {
		name, to string
		prepare  func(w *world)
		leader   string
		refused  string
	}{
		{"the best", "", func(w *world) {}, "n2:5432", ""},
		{"wanted", "n3:5432", func(w *world) {}, "n3:5432", ""},
		{"the leader itself", "n1:5432", func(w *world) {}, "n1:5432", "is already the leader"},
		{"unknown", "n9:5432", func(w *world) {}, "n1:5432", "is not a configured node"},
		{"not there", "n3:5432", func(w *world) { w.servers[2].up = false }, "n1:5432", "no follower streams"},
		{"no synchronous standby", "", func(w *world) {
			w.settings.Sync, w.servers[1].up, w.servers[2].up = true, false, false
		}, "n1:5432", "no follower is a synchronous standby now: n1:5432"},
		{"too far behind", "n3:5432", func(w *world) {
			w.servers[2].slow = true
			w.write(100 << 20)
		}, "n1:5432", "bytes behind"},
		{"replay stands", "n3:5432", func(w *world) {
			w.servers[2].slow = true
			w.write(5000)
		}, "n1:5432", ""},
		{"no rights but to promote", "n3:5432", func(w *world) {
			for _, s := range w.servers {
				s.refuses[StopReceiver], s.refuses[ReadOnly], s.refuses[PrepareLeader] = "denied", "denied", "denied"
			}
		}, "n3:5432", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, 3, 3)
			c.prepare(w)
			w.advance(time.Millisecond)
			w.wish = &Wish{To: c.to}
			if s := w.runUntilStable(); s.Blocked || w.decree.Leader != c.leader {
				t.Errorf("leader %q, want %s; last %+v\n%s", w.decree.Leader, c.leader, s, strings.Join(w.log, "\n"))
			}
			if refused := strings.Join(w.refused, ""); !strings.Contains(refused, c.refused) || (refused != "") != (c.refused != "") {
				t.Errorf("refused: %q, want %q", refused, c.refused)
			}
			for _, s := range w.servers[1:] {
				if s.up && s.refuses[StopReceiver] == "" && s.detached && !s.leader {
					t.Errorf("%s was left without a leader", s.address)
				}
			}
			if w.decree.Leader == "n1:5432" && w.servers[0].fenced {
				t.Error("the leader was left read-only")
			}
		})
	}
}

// With the defaults, a client that waits for longer than Drain gets an error. An open transaction delays the fence.
func TestAbortedSwitchoverEndsWithinDrain(t *testing.T) {
	for fence, want := range map[time.Duration]time.Duration{0: 8 * time.Second, 4 * time.Second: 8 * time.Second, time.Minute: 64 * time.Second} {
		w := newWorld(t, 3, 3)
		w.servers[2].slow = true
		w.write(5000)
		w.advance(time.Millisecond)
		w.mayWrite = make([]bool, w.voters)
		w.wish = &Wish{To: "n3:5432"}
		for w.decree.Change == nil {
			w.step()
		}
		begun := w.now
		w.mayWrite[0] = true
		w.advance(fence)
		w.runUntilStable()
		if held := w.now.Since(begun); w.decree.Leader != "n1:5432" || held < want || held > want+time.Second {
			t.Errorf("with a fence after %v, the leader is %q after %v", fence, w.decree.Leader, held)
		}
	}
}

func TestSwitchoverPassesOverADelayedOrPausedStandby(t *testing.T) {
	for held, want := range map[int]string{1: "n3:5432", 2: "n2:5432"} {
		for _, paused := range []bool{false, true} {
			w := newWorld(t, 3, 3)
			w.advance(time.Millisecond)
			in := w.buildInput()
			in.Nodes[held].Delayed, in.Nodes[held].Held, in.Decree.Change = !paused, paused, in.newLeaderChange(Switchover, "")
			if got := in.switchoverTarget().Address; got != want {
				t.Errorf("paused: %v: got %s, want %s", paused, got, want)
			}
		}
	}
}

// Under random faults and coordinator changes, no wrong node is promoted, and there is a leader
// once the faults end.
func TestPlanHolds(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) { runRandomHistory(rt, rt, nil) })
}

// runRandomHistory applies random events, heals all servers and checks that a leader results.
// injectBug, if not nil, corrupts the plan's input.
func runRandomHistory(rt *rapid.T, j failureReporter, injectBug func(*Input)) {
	w := newWorld(j, rapid.IntRange(2, 4).Draw(rt, "servers"), rapid.IntRange(1, 3).Draw(rt, "proxies"))
	w.injectBug = injectBug
	w.applyRandomEvents(rt, 11)
	for _, s := range w.servers {
		s.up, s.frozen, s.slow, s.starting = true, false, false, false
	}
	w.advance(0)
	if last := w.runUntilStable(); w.decree.Leader == "" && !last.Blocked {
		w.fail("all is well and there is no leader: %+v", last)
	} else if w.decree.Leader == "" {
		w.fail("all is well and it is blocked: %+v", last)
	}
}

// applyRandomEvents applies a random sequence of the event kinds numbered 0 to events.
func (w *world) applyRandomEvents(rt *rapid.T, events int) {
	someone := rapid.IntRange(0, len(w.servers)-1)
	for range rapid.IntRange(5, 60).Draw(rt, "events") {
		switch rapid.IntRange(0, events).Draw(rt, "event") {
		case 0:
			s := w.servers[someone.Draw(rt, "who")]
			s.up = !s.up
			s.starting = s.up
		case 1:
			s := w.servers[someone.Draw(rt, "who")]
			s.frozen = !s.frozen
		case 2:
			s := w.servers[someone.Draw(rt, "who")]
			s.slow = !s.slow
		case 3:
			w.replaceCoordinator()
		case 4:
			w.wish = &Wish{To: rapid.SampledFrom([]string{"", "n2:5432"}).Draw(rt, "to")}
		case 5, 6:
			w.write(lsn.LSN(rapid.IntRange(1, 5000).Draw(rt, "bytes")))
		case 7:
			s := w.servers[someone.Draw(rt, "who")] // this server receives half of its missing WAL
			if w.isStreaming(s) {
				w.receive(s, s.received+(w.serverAt(s.upstream).received-s.received)/2)
			}
		case 8:
			w.advance(time.Duration(rapid.IntRange(1, 4000).Draw(rt, "ms")) * time.Millisecond)
		case 9:
			if w.decree.Leader == "" {
				w.mayWrite[0], w.mayWrite[len(w.mayWrite)-1] = false, false
			}
		case 12:
			s, from := w.servers[someone.Draw(rt, "who")], w.servers[someone.Draw(rt, "from")]
			if s != from && from.isResponsive() && (!s.leader || !s.up) {
				w.rebuild(s, from)
			}
		case 14:
			s, from := w.servers[someone.Draw(rt, "who")], w.servers[someone.Draw(rt, "from")]
			if s != from && from.isResponsive() && (!s.leader || !s.up) {
				w.rebuild(s, from)
				s.mark = from.mark // a disk-level copy includes the slots
			}
		case 15: // a rejoin as documented: the server keeps its own name
			s, from := w.servers[someone.Draw(rt, "who")], w.serverAt(w.decree.Leader)
			if from != nil && s != from && from.isResponsive() && from.leader {
				w.rebuild(s, from)
				s.name = strings.TrimSuffix(s.address, ":5432")
			}
		case 13:
			w.servers[someone.Draw(rt, "who")].name = fmt.Sprintf("n%d", rapid.IntRange(1, 4).Draw(rt, "name"))
		default:
			for range rapid.IntRange(1, 6).Draw(rt, "steps") {
				w.checkServers()
				if w.step().Do == Wait {
					w.advance(500 * time.Millisecond)
				}
			}
		}
	}
}

// The random histories detect deliberately injected bugs, which shows that they test something.
func TestPlanFindsBugs(t *testing.T) {
	for name, injectBug := range map[string]func(*Input){
		"choice inverted": func(in *Input) {
			for i := range in.Nodes {
				in.Nodes[i].Received = 1<<40 - in.Nodes[i].Received
			}
			in.MaxLost = 1 << 62
		},
		"chosen by what is replayed": func(in *Input) {
			for i := range in.Nodes {
				in.Nodes[i].Received = in.Nodes[i].Replayed
			}
		},
		"replay not drained": func(in *Input) {
			for i := range in.Nodes {
				in.Nodes[i].Replayed = in.Nodes[i].Received
			}
		},
		"fence skipped": func(in *Input) { in.Fenced = true },
	} {
		t.Run(name, func(t *testing.T) {
			found := &failureRecorder{}
			for seed := 0; seed < 3000 && found.first == ""; seed++ {
				rapid.Custom(func(rt *rapid.T) int {
					runRandomHistory(rt, found, injectBug)
					return 0
				}).Example(seed)
			}
			if found.first == "" {
				t.Error("not found")
			}
		})
	}
}

// A frozen leader resumes after the target is chosen but before it is promoted. The other follower
// must not get ahead of the target, which it does if its WAL receiver is not stopped.
func TestThaw(t *testing.T) {
	notStopped := func(in *Input) {
		for i := range in.Nodes {
			in.Nodes[i].Quieted, in.Nodes[i].QuietedIn, in.Nodes[i].Receiving = true, in.Decree.Epoch, false
		}
	}
	for _, injectBug := range []func(*Input){nil, notStopped} {
		found := &failureRecorder{}
		w := newWorld(found, 3, 3)
		w.injectBug = injectBug
		w.write(5000)
		w.servers[0].frozen = true
		w.before = func(s Step) bool {
			if s.Do == PromoteNode {
				w.servers[0].frozen = false
				w.servers[1].detached, w.servers[1].detachedIn = true, w.decree.Epoch
				w.advance(0)
			}
			return true
		}
		w.runUntilStable()
		if (found.first == "") != (injectBug == nil) {
			t.Errorf("a bug was put in: %v; found: %q\n%s", injectBug != nil, found.first, strings.Join(w.log, "\n"))
		}
	}
}

// failureRecorder records the first failure whose format string contains filter.
type failureRecorder struct{ filter, first string }

func (f *failureRecorder) Helper() {}

func (f *failureRecorder) Errorf(format string, args ...any) {
	if f.first == "" && strings.Contains(format, f.filter) {
		f.first = format
	}
}

// The coordinator is replaced before or after each step. The same node is always promoted, and the
// change is recorded.
func TestResume(t *testing.T) {
	for name, begin := range map[string]func(*world){
		"failover":   func(w *world) { w.killLeader(400) },
		"switchover": func(w *world) { w.wish = &Wish{To: "n3:5432"} },
	} {
		t.Run(name, func(t *testing.T) {
			steps := 1000
			for at := 0; at < steps; at++ {
				for _, done := range []bool{false, true} {
					w := newWorld(t, 3, 3)
					begin(w)
					count := 0
					w.before = func(s Step) bool {
						if s.Do == Wait {
							return true
						}
						count++
						if count-1 != at {
							return true
						}
						if done {
							w.apply(s)
						}
						wish := w.wish
						w.replaceCoordinator()
						w.wish = wish
						return false
					}
					w.runUntilStable()
					if at == 0 && !done {
						steps = count
					}
					if w.decree.Leader != "n3:5432" || w.decree.Timeline != 2 || len(w.records) == 0 || w.servers[1].upstream != "n3:5432" {
						t.Errorf("replaced at step %d (done %v): %+v, notes %v\n%s", at, done, w.decree, w.records, strings.Join(w.log, "\n"))
					}
				}
			}
			if steps < 6 {
				t.Errorf("only %d steps", steps)
			}
		})
	}
}
