package failover

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// simulatedFenceHook is a fence hook that takes five seconds, and then powers off the server or fails.
type simulatedFenceHook struct {
	configured bool
	failure    string
	state      FenceHook
	server     *server
	started    topology.Instant
	runs       int
	endedIn    uint64 // the epoch in which a run last ended
}

func (w *world) startFenceHook(s *server) {
	if s.address == w.decree.Change.Target || w.hook.state.Running {
		w.fail("the fence hook was started for the target, or twice")
	}
	w.hook.state.Running, w.hook.server, w.hook.started = true, s, w.now
	w.hook.runs++
}

func (w *world) pollFenceHook() FenceHook {
	h := &w.hook
	if h.state.Running && w.now.Since(h.started) >= 5*time.Second {
		h.state, h.endedIn = FenceHook{Ended: w.now, Failure: h.failure}, w.decree.Epoch
		h.server.up = h.server.up && h.failure != ""
	}
	h.state.Configured = h.configured
	return h.state
}

func TestFenceHookPlan(t *testing.T) {
	begin := func(required bool, failure string) *world {
		w := newWorld(t, 3, 3)
		w.settings.RequireFence, w.hook = required, simulatedFenceHook{configured: true, failure: failure}
		w.servers[0].frozen = true
		return w
	}
	for _, failure := range []string{"", "exit status 1"} {
		w := begin(false, failure)
		w.runFor(7 * time.Second)
		w.expectLeader("")
		w.runFor(3 * time.Second)
		w.expectLeader("n2:5432")
	}

	w := begin(true, "exit status 1")
	w.runFor(9 * time.Second)
	for range 30 { // the status stays blocked during the retries
		w.expectBlocked(w.runFor(time.Second), "exit status 1", "repair the fence hook")
	}
	w.hook.failure = ""
	w.runFor(10 * time.Second)
	w.expectLeader("n2:5432")

	w = begin(true, "exit status 1")
	w.runFor(20 * time.Second)
	w.servers[0].frozen = false
	w.runFor(10 * time.Second)
	w.expectLeader("n1:5432")

	// A new coordinator runs the hook again only if it had not ended.
	for at, runs := range map[Do]int{RunFenceHook: 2, PromoteNode: 1} {
		w := begin(true, "")
		w.before = func(s Step) bool {
			if s.Do != at {
				return true
			}
			if s.Do == RunFenceHook {
				w.apply(s)
			}
			w.before = nil
			w.replaceCoordinator()
			return false
		}
		w.runFor(20 * time.Second)
		if w.expectLeader("n2:5432"); w.hook.runs != runs {
			w.fail("replaced at %v: the hook ran %d times, want %d", at, w.hook.runs, runs)
		}
	}

	// A switchover uses the hook only in place of SQL, and stops if it is required and has failed.
	for leader, failed := range map[string]bool{"n2:5432": false, "n1:5432": true} {
		w := begin(true, "")
		w.servers[0].frozen, w.wish = false, &Wish{}
		if failed {
			w.servers[0].refuses[ReadOnly], w.seen[0].Refused[RunFenceHook] = "denied", "exit status 1"
		}
		w.runFor(20 * time.Second)
		if w.expectLeader(leader); w.hook.runs != 0 {
			w.fail("the hook ran in a switchover")
		}
	}
}

func TestFenceHookWaitsForTheAgent(t *testing.T) {
	in := newAgentInput()
	in.setChange(Failover, Promotion, "n2:5432")
	in.Fenced, in.FenceHook.Configured, in.Nodes[1].QuietedIn = true, true, in.Decree.Epoch
	if s := in.planPromotion(); s.Do != RunFenceHook {
		t.Errorf("without a lease: %+v", s)
	}
	in.OldLeaderLease, in.Nodes[0].Agent = in.Now+1, true
	if s := in.planPromotion(); s.Do != Wait {
		t.Errorf("during the lease: %+v", s)
	}
	in.Nodes[0].Guarded = true
	if s := in.planPromotion(); s.Do != RunFenceHook {
		t.Errorf("with a guard: %+v", s)
	}
}
