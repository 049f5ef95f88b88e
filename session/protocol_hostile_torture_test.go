//go:build torture

package session_test

import (
	"math/rand/v2"
	"testing"
)

// TestTortureHostileServer injects many more server faults than TestHostileServer, with a random
// seed.
func TestTortureHostileServer(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	checkRandomFaults(t, rand.New(rand.NewPCG(seed, 1)), 6000)
	for i := range 5 {
		checkFloods(t, rand.New(rand.NewPCG(seed, uint64(2+i))))
	}
}

// TestTortureHostileClient sends many more corrupt streams than TestHostileClients, with a random
// seed.
func TestTortureHostileClient(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	checkCorruptStreams(t, rand.New(rand.NewPCG(seed, 1)), 20_000)
}
