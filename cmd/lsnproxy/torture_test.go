//go:build torture

package main

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"testing"
)

// A full run takes several minutes. To run fewer rounds or repeat a failure, pass for example
// -rounds 10 -seed 42.
var (
	rounds = flag.Int("rounds", 0, "number of rounds; 0 means 30 faults or 20 switchovers")
	seed   = flag.Uint64("seed", 0, "seed of the random faults; 0 means random")
)

func TestTortureChaos(t *testing.T) {
	runChaos(t, "sync", cmp.Or(*rounds, 30), cmp.Or(*seed, rand.Uint64()), chaosActions...)
}

func TestTortureChaosAsync(t *testing.T) {
	runChaos(t, "async", cmp.Or(*rounds, 30), cmp.Or(*seed, rand.Uint64()), chaosActions...)
}

func TestTortureSwitchover(t *testing.T) { runSwitchovers(t, cmp.Or(*rounds, 20)) }

// TestTortureReload is TestReloadUnderLoad with 2,000 idle clients.
func TestTortureReload(t *testing.T) { runReloads(t, 16, 2000, 10) }
