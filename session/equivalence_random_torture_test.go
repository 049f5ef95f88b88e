//go:build torture

package session_test

import (
	"flag"
	"math/rand/v2"
	"strings"
	"testing"
)

var (
	randomSeed       = flag.Uint64("random.seed", 0, "the first scene's; 0: any")
	randomStatements = flag.Int("random.statements", 100_000, "how many to play")
	randomTopics     = flag.String("random.topics", "pipelining,events,shadowing,hidden,logins", "the generator's optional topics, separated by commas")
	randomWithout    = flag.String("random.without", "", "topics to leave out, separated by commas")
	randomOnly       = flag.String("random.only", "", "of the usual topics only these, separated by commas")
)

// TestTortureRandomSessions plays generated scenes with a random seed. Each subtest is named after
// its scene's seed.
func TestTortureRandomSessions(t *testing.T) {
	st := newSceneEnv(t)
	st.topics, st.without = strings.Split(*randomTopics, ","), strings.Split(*randomWithout, ",")
	if *randomOnly != "" {
		st.only = strings.Split(*randomOnly, ",")
	}
	playRandomScenes(t, st)
}

// TestTortureRandomSessionsOverTLS plays random scenes with TLS and passwords on both sides of the
// proxy.
func TestTortureRandomSessionsOverTLS(t *testing.T) { playRandomScenes(t, newTLSSceneEnv(t)) }

func playRandomScenes(t *testing.T, st sceneEnv) {
	seed := *randomSeed
	if seed == 0 {
		seed = rand.Uint64N(1 << 40)
	}
	t.Logf("-random.seed %d", seed)
	if n := st.playScenes(t, seed, 1000, *randomStatements); !t.Failed() {
		t.Logf("%d statements without a difference", n)
	}
}

// TestTortureRandomSettings runs generated SET and RESET statements with a random seed.
func TestTortureRandomSettings(t *testing.T) {
	seed := *randomSeed
	if seed == 0 {
		seed = rand.Uint64N(1 << 40)
	}
	t.Logf("-random.seed %d", seed)
	compareRandomSettings(t, seed, 20_000)
}
