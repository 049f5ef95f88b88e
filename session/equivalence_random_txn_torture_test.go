//go:build torture

package session_test

import (
	"flag"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

var (
	randomScenes  = flag.Uint("random.scenes", 1000, "how many transaction scenes to play")
	randomShrinks = flag.Int("random.shrinks", 3, "how many transaction scenes with a difference to minimize")
	randomFiles   = flag.String("random.files", "", "play the transaction scenes in the files that match this pattern, instead of generated ones")
	randomDemo    = flag.Bool("random.demo", false, "play transaction scenes on the cluster and proxy of the lsnproxy demo that started the test")
)

// TestTortureRandomTransactions plays transaction scenes with a random seed.
func TestTortureRandomTransactions(t *testing.T) {
	r := txnRun{without: strings.Split(*randomWithout, ","), shrinks: *randomShrinks}
	if *randomDemo {
		r.cluster = connectToDemo(t)
	} else {
		r.cluster = startTxnCluster(t)
	}
	if *randomFiles != "" {
		r.playFiles(t, *randomFiles)
		return
	}
	seed := *randomSeed
	if seed == 0 {
		seed = rand.Uint64N(1 << 40)
	}
	t.Logf("-random.seed %d", seed)
	for n := range uint64(*randomScenes) {
		r.playSeed(t, seed+n)
	}
	t.Logf("%+v", r.coverage)
	// A few scenes, or a few topics, need not reach everything.
	if *randomSeed == 0 && *randomScenes >= 100 && *randomWithout == "" {
		r.expectCoverage(t)
	}
}

func (r *txnRun) playFiles(t *testing.T, pattern string) {
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenes: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			pgtest.Must(t, err)
			scene, err := equivalence.ReadScene(string(text))
			pgtest.Must(t, err)
			r.expectSameResponses(t, scene)
		})
	}
}

// connectToDemo connects to the addresses that lsnproxy demo gives to its command. In this way the scenes
// can test any release.
func connectToDemo(t *testing.T) *equivalence.Cluster {
	var servers []string
	for text := range strings.FieldsSeq(os.Getenv("LSNPROXY_LEADER") + " " + os.Getenv("LSNPROXY_FOLLOWERS")) {
		u, err := url.Parse(text)
		pgtest.Must(t, err)
		servers = append(servers, u.Host)
	}
	if len(servers) < 2 {
		t.Fatal("-random.demo needs LSNPROXY_LEADER and LSNPROXY_FOLLOWERS: run the test with lsnproxy demo")
	}
	return connectTxnCluster(t, servers[0], servers[1:], "127.0.0.1:"+os.Getenv("PGPORT"))
}
