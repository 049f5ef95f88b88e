package failover

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
)

// newWorldWithUncheckedServer returns a world in which n2 has replaced n1, which had no checkpoint. n1 follows
// again without its agent, and has the highest priority.
func newWorldWithUncheckedServer(t *testing.T) *world {
	w := newWorld(t, 3, 3)
	w.reportMissingCheckpoint(1)
	w.reportMissingCheckpoint(0) // a shutdown has begun, so the agent has removed standby.signal
	w.killLeader(0)
	w.runAndExpectLeader("n2:5432")
	w.rebuild(w.servers[0], w.servers[1])
	w.servers[0].priority = 10
	w.runFor(2 * singleRestartTimeouts * w.settings.Timeout)
	return w
}

// reportMissingCheckpoint lets the agent of n1 run for a moment.
func (w *world) reportMissingCheckpoint(timeline uint32) {
	w.injectBug = func(in *Input) { in.Nodes[0].noCheckpointOn = &timeline }
	w.runFor(time.Second)
	w.injectBug = nil
}

func (w *world) listUncheckedServers(d election.Decree) []string {
	stored, _ := json.Marshal(w.stored)
	return ListUncheckedServers(d, stored)
}

func TestUncheckedServerIsNotUsed(t *testing.T) {
	for name, c := range map[string]struct {
		prepare   func(w *world)
		unchecked bool
	}{
		"its agent is not running":     {func(*world) {}, true},
		"the proxies have restarted":   {(*world).restartProxies, true},
		"its agent has no verdict yet": {func(w *world) { w.reportMissingCheckpoint(1) }, true},
		"its agent has cleared it":     {func(w *world) { w.reportMissingCheckpoint(0) }, false},
		"it has that checkpoint":       {func(w *world) { w.injectBug = func(in *Input) { in.Nodes[0].checkpointTimeline = 1 } }, false},
		"it has a later restartpoint":  {func(w *world) { w.injectBug = func(in *Input) { in.Nodes[0].checkpointTimeline = 2 } }, true},
		"it was removed from the nodes": {func(w *world) {
			in := w.buildInput()
			in.Nodes = in.Nodes[1:]
			w.storeSync(&in)
		}, true},
		"it was removed long ago": {func(w *world) {
			in := w.buildInput()
			in.Nodes, in.Decree.Timeline = in.Nodes[1:], 2+maxRecordedLosses
			w.storeSync(&in)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorldWithUncheckedServer(t)
			c.prepare(w)
			w.runFor(time.Second)
			w.injectBug = nil
			for _, d := range []election.Decree{{}, {SystemID: w.decree.System, Leader: "n2:5432", Timeline: 2}} {
				if got := w.listUncheckedServers(d); slices.Contains(got, "n1:5432") != c.unchecked {
					t.Errorf("with %+v, reads avoid %v", d, got)
				}
			}
			if got := w.listUncheckedServers(election.Decree{SystemID: w.decree.System + 1, Timeline: 2}); got != nil {
				t.Errorf("in another cluster, reads avoid %v", got)
			}
			in := w.buildInput()
			if got := in.findWarnings(); slices.ContainsFunc(got, func(c Concern) bool { return c.Why == uncheckedProblem }) != c.unchecked {
				t.Errorf("warnings: %v", got)
			}
			w.servers[1].up = false
			w.runFor(3 * w.settings.Timeout)
			w.expectLeader(map[bool]string{true: "n3:5432", false: "n1:5432"}[c.unchecked])
		})
	}
}

func TestFailoverWaitsForTheAgentOfAnUncheckedServer(t *testing.T) {
	w := newWorldWithUncheckedServer(t)
	w.servers[1].up, w.servers[2].up = false, false
	w.expectBlocked(w.runFor(3*w.settings.Timeout), uncheckedProblem, "the agent of n1:5432")
	w.reportMissingCheckpoint(0)
	w.runAndExpectLeader("n1:5432")
}

func TestSwitchoverToAnUncheckedServerIsRefused(t *testing.T) {
	in := newWorldWithUncheckedServer(t).buildInput()
	in.Wish = &Wish{To: "n1:5432"}
	if s := Next(in); s.Do != Refuse || !strings.Contains(s.Why, "the agent of n1:5432") {
		t.Errorf("%+v", s)
	}
}

func TestUncheckedServerPassesOnItsWAL(t *testing.T) {
	w := newWorldWithUncheckedServer(t)
	w.write(10)
	w.receive(w.servers[0], w.servers[1].received)
	end := w.servers[0].received
	if w.servers[1].up = false; w.servers[2].received >= end {
		t.Fatal("n3 is not behind")
	}
	if w.runAndExpectLeader("n3:5432"); w.servers[2].received < end {
		t.Errorf("the new leader has %v of %v", w.servers[2].received, end)
	}
}

func TestUncheckedServerIsAdoptedOnlyOnCommand(t *testing.T) {
	w := newWorldWithUncheckedServer(t)
	w.servers[1].up = false
	w.promoteByHand(w.servers[0])
	w.checkServers()
	w.reportMissingCheckpoint(0) // the promotion has removed standby.signal
	w.reportMissingCheckpoint(3)
	w.expectBlocked(w.runFor(3*w.settings.Timeout), uncheckedProblem, "lsnproxy server adopt")
	w.decree.Change.Adopt, w.decree.Change.AcceptsLoss = "n1:5432", true
	w.runFor(w.settings.Timeout)
	if w.expectLeader("n1:5432"); len(w.stored.NoCheckpointOn) > 0 {
		t.Errorf("still stored: %v", w.stored.NoCheckpointOn)
	}
}

// It replays all its own WAL, because there is no later timeline.
func TestLeaderWithoutACheckpointIsPromotedAgain(t *testing.T) {
	w := newWorld(t, 3, 3)
	w.reportMissingCheckpoint(1)
	w.restartLeaderAsFollower()
	if w.runFor(3 * w.settings.Timeout); w.decree.Leader != "n1:5432" || w.decree.Timeline != 2 {
		t.Errorf("%+v\n%s", w.decree, strings.Join(w.log, "\n"))
	}
}

func TestMissingCheckpointCoversEveryAddress(t *testing.T) {
	in := newAgentInput()
	in.Stored = &StoredSync{System: 1, Timeline: 2, NoCheckpointOn: map[string]uint32{"n3:5432": 1}}
	in.Nodes[2].Identity = in.Nodes[1].Identity
	in.Nodes = in.Decree.dedupNodes(in.Nodes)
	if got := in.listMissingCheckpoints(); len(in.Nodes) != 2 || !in.isUnchecked(&in.Nodes[1]) || len(got) != 2 {
		t.Errorf("%d nodes, and stored: %v", len(in.Nodes), got)
	}
	in.Nodes[1].noCheckpointOn = new(uint32)
	if got := in.listMissingCheckpoints(); len(got) != 0 {
		t.Errorf("after the agent's check: %v", got)
	}
}
