package session_test

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// sceneEnv holds the servers on which scenes (scripts for several sessions) are played: a
// reference server that is used directly, and a cluster that is used through proxies.
type sceneEnv struct {
	oracle  *pgcluster.Node
	cluster *pgcluster.Cluster
	change  func(*settings) // adjusts the proxy's settings; may be nil
	topics  []string        // optional topics of the generator to include
	without []string        // topics to exclude
	only    []string        // the standard topics to include; nil means all
}

func newSceneEnv(t *testing.T) sceneEnv {
	return sceneEnv{
		oracle:  pgtest.Start(t, pgcluster.Options{Settings: equivalence.Settings}).Nodes()[0],
		cluster: pgtest.Start(t, pgcluster.Options{Settings: equivalence.Settings, Followers: 2}),
	}
}

// playOptions says how to play a scene: the pool size, and whether the sessions run concurrently.
type playOptions struct {
	pool     int
	together bool
}

// play plays a scene on the reference server and through a proxy, and returns the first difference.
// The proxy is new, so that only the scene determines the state of its connections. unplayable is
// set if the scene fails on the reference server.
func (st sceneEnv) play(t *testing.T, scene equivalence.Scene, a playOptions) (diff *equivalence.Difference, unplayable error) {
	t.Helper()
	for _, n := range []*pgcluster.Node{st.oracle, st.cluster.Nodes()[0]} {
		if err := scene.Reset(t.Context(), n.URL("postgres")); err != nil {
			t.Fatal(err)
		}
	}
	t.Run("scene", func(t *testing.T) {
		chain := &proxyChain{t: t}
		for range 1 + min(scene.Count(equivalence.TakeOver), maxTakeOvers) {
			chain.proxies = append(chain.proxies, st.startProxy(t, a))
		}
		want, err := scene.Play(st.oracle.Addr(), a.together)
		if unplayable = err; err != nil {
			return
		}
		got, err := scene.PlayWith(chain, a.together)
		if diff = scene.Compare(want, got); diff == nil && err != nil {
			t.Fatalf("%v\n%v", err, scene)
		}
	})
	return diff, unplayable
}

// startProxy starts a proxy for one scene.
func (st sceneEnv) startProxy(t *testing.T, a playOptions) *proxy {
	p := startProxy(t, st.cluster, func(s *settings) {
		s.pool.Size = a.pool
		s.session.Statements = 5 // so that statements are evicted all the time
		if st.change != nil {
			st.change(s)
		}
	})
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	// The proxy protects sequence state and missing custom settings only after some session has
	// queried them, so query both first.
	p.dialRaw(t, nil).exchange(query("select lastval(), current_setting('eq.mine', true)"))
	return p
}

// expectSameResponses plays a scene, and fails the test with a minimized scene if the responses differ.
func (st sceneEnv) expectSameResponses(t *testing.T, scene equivalence.Scene, a playOptions) {
	t.Helper()
	diff, err := st.play(t, scene, a)
	if err != nil {
		t.Fatalf("the scene cannot be played: %v\n%v", err, scene)
	}
	if diff == nil {
		return
	}
	t.Logf("%+v: %v", a, diff)
	if !a.together {
		scene = scene[:diff.Step+1]
	}
	differs := func(s equivalence.Scene) bool {
		d, _ := st.play(t, s, a)
		diff = cmp.Or(d, diff)
		return d != nil
	}
	if differs(scene) {
		scene = equivalence.Shrink(scene, differs)
	}
	t.Errorf("%+v: %v\n%v", a, diff, scene)
}

// playScenes generates and plays scenes of the given number of steps until it has run at least the
// given number of statements. It returns how many it ran.
func playScenes(t *testing.T, seed uint64, steps, statements int) (played int) {
	return newSceneEnv(t).playScenes(t, seed, steps, statements)
}

func (st sceneEnv) playScenes(t *testing.T, seed uint64, steps, statements int) (played int) {
	acts := []playOptions{{20, false}, {1, true}, {2, true}, {20, true}}
	for n := 0; played < statements && !t.Failed(); n++ {
		a := acts[n%len(acts)]
		scene := equivalence.Generate(equivalence.Options{
			Seed: seed + uint64(n), Sessions: 1 + n%5, Steps: steps, Notify: !a.together, With: st.topics, Without: st.without, Only: st.only,
		})
		played += scene.Statements()
		t.Run(fmt.Sprintf("%d", seed+uint64(n)), func(t *testing.T) { st.expectSameResponses(t, scene, a) })
	}
	return played
}

// TestRandomSessions plays generated scenes with a fixed seed.
func TestRandomSessions(t *testing.T) {
	t.Parallel()
	playScenes(t, 1, 400, pgtest.Size(1200, 3000))
}
