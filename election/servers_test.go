package election

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// In the simulation, each coordinator now and then stores its term as the synchronous set, unless
// it stands for one of an older release. A set must never outlive the term of such a coordinator,
// and all voters must agree on it.
func TestSimulationOfSyncSet(t *testing.T) {
	pgtest.Long(t)
	for _, withOldRelease := range []bool{false, true} {
		inherited, dropped := 0, 0
		for seed := range uint64(6) {
			w := newWorld(t, seed)
			oldTerms, sets := map[uint64]bool{}, map[uint64]string{}
			w.onTick = func(w *world, p *proxy) {
				c := p.core
				isOld := withOldRelease && p.index == 0
				if isOld && c.coordinator.term != 0 && c.state.SyncSet.Term != c.coordinator.term && c.isCoordinator() {
					oldTerms[c.coordinator.term] = true
				}
				value := string(c.state.SyncSet.Value)
				if other, seen := sets[c.applied]; seen && other != value {
					w.fail("%s has the set %q at index %d, another has %q", p.id, value, c.applied, other)
				}
				sets[c.applied] = value
				if !c.isCoordinator() || isOld {
					return
				}
				var storedIn uint64
				_ = json.Unmarshal(c.state.SyncSet.Value, &storedIn) // 0 if there is no set
				for term := range oldTerms {
					if storedIn != 0 && storedIn < term && term < c.appliedTerm {
						w.fail("the set of term %d has outlived the old coordinator of term %d", storedIn, term)
					}
					if storedIn == 0 && term == c.appliedTerm-1 {
						dropped++
					}
				}
				if storedIn != 0 && storedIn < c.appliedTerm-1 {
					inherited++
				}
				if storedIn == 0 && len(c.waiting) == 0 {
					c.submitCommand(command{SyncSet: &storedSyncSet{Value: mustMarshalJSON(c.appliedTerm)}})
				}
			}
			for w.steps < 10_000 && len(w.violations) == 0 {
				if c := w.proxies[0].core; withOldRelease && c != nil {
					c.bugs.skipSyncSetConfirmation = true
				}
				w.runNextEvent()
			}
			for _, v := range w.violations {
				t.Error(v)
			}
		}
		if inherited == 0 || withOldRelease && dropped == 0 {
			t.Errorf("old release: %v; a set was inherited %d times and dropped %d times", withOldRelease, inherited, dropped)
		}
	}
}

// The synchronous set and the dead servers survive a crash of all proxies, and a member without a
// vote learns of the dead servers.
func TestServerRecordsSurviveRestart(t *testing.T) {
	t.Parallel()
	g := newGroup(t, "a", "b")
	for id, o := range g.options {
		o.Voters = []string{"a"}
		g.options[id] = o
	}
	g.start("a", "b")
	n, ctx := g.awaitCoordinator("a"), timeoutContext(t, time.Minute)
	if err := n.StoreSyncSet(ctx, json.RawMessage(`{"names":"db2"}`)); err != nil {
		t.Fatal(err)
	}
	if err := n.StoreDeadServers(ctx, []DeadServer{{Address: "pg2:5432"}}); err != nil {
		t.Fatal(err)
	}
	if n.StoreSyncSet(ctx, json.RawMessage(`{`)) == nil || n.StoreDeadServers(ctx, make([]DeadServer, maxDeadServers+1)) == nil {
		t.Error("an invalid value was accepted")
	}
	g.kill("a")
	g.kill("b")
	g.start("a", "b")
	n = g.awaitCoordinator("a")
	if s := n.State(); string(s.SyncSet) != `{"names":"db2"}` || len(s.Dead) != 1 {
		t.Errorf("after the restart: set %s, dead %v", s.SyncSet, s.Dead)
	}
	g.waitFor("b knows the dead server", func() bool { return len(g.nodes["b"].State().Dead) == 1 })
	if err := n.StoreDeadServers(ctx, nil); err != nil {
		t.Fatal(err)
	}
	g.waitFor("no server is dead", func() bool { return len(g.nodes["b"].State().Dead)+len(n.State().Dead) == 0 })
}

func TestUncheckedServersReachProcessesWithoutAVote(t *testing.T) {
	t.Parallel()
	g := newGroup(t, "a", "b")
	g.setOptions(func(o *Options) {
		o.Voters = []string{"a"}
		o.ListUnchecked = func(_ Decree, set json.RawMessage) (all []string) { _ = json.Unmarshal(set, &all); return all }
	}, "a", "b")
	g.start("a", "b")
	n := g.awaitCoordinator("a")
	for _, want := range [][]string{{"pg2:5432"}, {}, {"pg3:5432"}} {
		if err := n.StoreSyncSet(timeoutContext(t, time.Minute), mustMarshalJSON(want)); err != nil {
			t.Fatal(err)
		}
		g.waitFor(fmt.Sprint("both know ", want), func() bool {
			return slices.Equal(n.State().Unchecked, want) && slices.Equal(g.nodes["b"].State().Unchecked, want)
		})
	}
	var got []string
	n.runInStateMachine(func(c *stateMachine) { got = c.newOldProcessStateMachine().knownUncheckedServers() })
	if !slices.Equal(got, []string{"pg3:5432"}) {
		t.Errorf("the old process of a take-over knows %v", got)
	}
}

// When all proxies stop together, the coordinator may be the only other vote that its successor has.
func TestStoppingCoordinatorLetsItsSuccessorConfirmTheSyncSet(t *testing.T) {
	t.Parallel()
	g := newGroup(t, "a", "b")
	g.setOptions(func(o *Options) { o.Election, o.Lease = 3*time.Second, 10*time.Second }, "a", "b") // Election limits the wait
	g.start("a", "b")
	g.submit(func(ctx context.Context, n *Node) error { return n.StoreSyncSet(ctx, json.RawMessage(`1`)) }, "a", "b")
	first := g.awaitCoordinator("a", "b")
	var stopped *stateMachine
	var term uint64
	first.runInStateMachine(func(c *stateMachine) { stopped, term = c, c.coordinator.term })
	first.Stop(t.Context())
	if got := stopped.state.SyncSet.Term; got <= term {
		t.Errorf("the coordinator of term %d has stopped with a set that is confirmed for term %d", term, got)
	}
}

// Each file in testdata was written by that release's Node, as the only voter. It has a snapshot
// with one failover, followed by log entries up to epoch 260.
func TestDataOfReleasesOpens(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"0.1.0", "0.2.0"} {
		t.Run(release, func(t *testing.T) {
			g := newGroup(t, "p1")
			if err := gunzip(fmt.Sprintf("testdata/election-%s.db.gz", release), filepath.Join(g.options["p1"].Dir, "election.db")); err != nil {
				t.Fatal(err)
			}
			g.start("p1")
			n := g.awaitCoordinator("p1")
			s := n.State()
			if want := (Decree{Epoch: 260, SystemID: 9, Leader: "pg1:5432", Timeline: 2}); !s.Decree.Equal(want) || len(s.Failovers) != 1 || len(s.SyncSet) != 0 {
				t.Errorf("the state is %+v", s)
			}
			if err := n.StoreSyncSet(timeoutContext(t, time.Minute), json.RawMessage(`1`)); err != nil || string(n.State().SyncSet) != "1" {
				t.Errorf("stored %s: %v", n.State().SyncSet, err)
			}
		})
	}
}

func gunzip(from, to string) error {
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	content, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o600)
}
