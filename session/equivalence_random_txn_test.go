package session_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// startTxnCluster starts a leader, two followers and a proxy with the shipped defaults. The cluster is
// not a shared one, because the scenes reconfigure its followers.
func startTxnCluster(t *testing.T) *equivalence.Cluster {
	c := pgtest.Start(t, pgcluster.Options{Settings: equivalence.Settings, Followers: 2})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 2)
	var followers []string
	for _, n := range c.Followers() {
		followers = append(followers, n.Addr())
	}
	return connectTxnCluster(t, c.Leader().Addr(), followers, p.addr)
}

func connectTxnCluster(t *testing.T, leader string, followers []string, proxy string) *equivalence.Cluster {
	c, err := equivalence.Connect(t.Context(), leader, followers, proxy)
	pgtest.Must(t, err)
	t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

// txnRun plays generated transaction scenes.
type txnRun struct {
	cluster  *equivalence.Cluster
	without  []string // topics to leave out
	shrinks  int      // how many more differences to minimize; each takes many runs
	coverage equivalence.Coverage
}

// expectSameResponses fails the test if the scene shows a difference.
func (r *txnRun) expectSameResponses(t *testing.T, scene equivalence.Scene) {
	o, err := r.cluster.Compare(t.Context(), scene)
	if err != nil {
		t.Fatalf("%v\n%v", err, o.Scene)
	}
	r.coverage.Add(o.Coverage)
	if o.Difference == nil {
		return
	}
	if r.shrinks > 0 {
		r.shrinks--
		o = r.cluster.Shrink(t.Context(), o)
	}
	t.Errorf("%v\n%v", o.Difference, o.Scene[:o.Difference.Step+1])
}

// playSeed plays a generated scene in a subtest that is named after its seed.
func (r *txnRun) playSeed(t *testing.T, seed uint64) {
	t.Run(fmt.Sprint(seed), func(t *testing.T) {
		r.expectSameResponses(t, equivalence.GenerateTransactions(seed, r.without...))
	})
}

// expectCoverage fails the test if the scenes proved too little. The limits are far below the usual
// numbers, because a busy machine sends more reads to the leader.
func (r *txnRun) expectCoverage(t *testing.T) {
	if c := r.coverage; c.FollowerReads < max(1, c.Reads/20) || c.Moves == 0 || c.Migrations == 0 {
		t.Errorf("%+v: want 5%% of the reads on followers, a move to the leader, and a migration", c)
	}
}

// staleScene must show a difference, because level eventual reads from a follower that lacks the write.
const staleScene = `
1 Q"set lsnproxy.consistency = eventual\x00"
1 Q"begin read only\x00"
1 Q"select sum(n) from tx.prices\x00"
0 !"pause"
0 Q"update tx.prices set n = n + 1\x00"
1 Q"declare c cursor for select sum(n) from tx.prices\x00"
1 Q"fetch c\x00"
`

// txnSeeds include seeds that find these faults in release cd9ba3c9: a stale read on a follower (6), a
// transaction that ends when its COMMIT is prepared (2), and a time (30) or a setting (38) that changes
// when the transaction moves. After a change to the generator, find new ones with -random.demo.
var txnSeeds = []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 30, 38}

// TestRandomTransactions plays transaction scenes with fixed seeds.
func TestRandomTransactions(t *testing.T) {
	t.Parallel()
	r := txnRun{cluster: startTxnCluster(t), shrinks: 1}
	t.Run("control", func(t *testing.T) {
		scene, err := equivalence.ReadScene(staleScene)
		pgtest.Must(t, err)
		eventually(t, "a stale read", func() bool { // on a busy machine, the transaction can begin on the leader
			o, err := r.cluster.Compare(t.Context(), scene)
			pgtest.Must(t, err)
			return o.Difference != nil && o.Difference.Step == len(scene)-1
		})
	})
	for _, seed := range txnSeeds {
		r.playSeed(t, seed)
	}
	t.Logf("%+v", r.coverage)
	r.expectCoverage(t)
}
