//go:build torture

package convert

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"testing"
)

// TestTortureConvert is TestConvertAdmitsSameClients with more configurations. -seed N -rounds 1
// repeats the one of a failed subtest.
func TestTortureConvert(t *testing.T) {
	compareConversions(t, cmp.Or(*seed, uint64(rand.Uint32())), cmp.Or(*rounds, 400))
}

var (
	rounds = flag.Int("rounds", 0, "number of configurations to compare; 0 means 400")
	seed   = flag.Uint64("seed", 0, "seed of the first configuration; 0 means random")
)
