//go:build torture

package election

import (
	"math/rand/v2"
	"testing"
)

// TestTortureSimulation is TestSimulation with many more, random seeds. A failure prints its seed.
func TestTortureSimulation(t *testing.T) {
	first := rand.Uint64() >> 1
	broken, steps := simulate(t, first, 1_000, 20_000, injectedBugs{})
	for _, b := range broken {
		t.Error(b)
	}
	t.Logf("from seed %d: %d steps", first, steps)
}
