//go:build torture

package oracle

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

var tortureTime = flag.Duration("oracle.time", 15*time.Minute, "how long TestTortureOracle starts new runs")

// TestTortureOracle runs the oracle from random seeds, long enough for DDL to undo and repeat earlier DDL.
func TestTortureOracle(t *testing.T) {
	for end := time.Now().Add(*tortureTime); time.Now().Before(end) && !t.Failed(); {
		seed := uint64(rand.Uint32())
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { checkFreshness(t, seed, 60) })
	}
}
