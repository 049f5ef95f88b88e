//go:build torture

package election_test

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"testing"
)

// These flags select the runs, for example to repeat a failure: -worlds 1 -seed 42.
var (
	worlds = flag.Int("worlds", 2_000, "how many to play")
	seed   = flag.Uint64("seed", 0, "of the first one; 0: at random")
)

// TestTortureSimulationOfFailovers is TestSimulationOfFailovers with many more seeds.
func TestTortureSimulationOfFailovers(t *testing.T) {
	first := cmp.Or(*seed, rand.Uint64()>>1)
	broken, promotions := runFailovers(t, first, *worlds, 20_000, nil)
	for _, b := range broken {
		t.Error(b)
	}
	t.Logf("%d worlds from seed %d: %d promotions", *worlds, first, promotions)
}
