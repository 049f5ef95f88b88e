//go:build torture

package main

import (
	"cmp"
	"math/rand/v2"
	"testing"
)

// TestTortureConvert is TestConvertAdmitsSameClients with more configurations. -seed N -rounds 1
// repeats the one of a failed subtest.
func TestTortureConvert(t *testing.T) {
	compareConversions(t, cmp.Or(*seed, uint64(rand.Uint32())), cmp.Or(*rounds, 400))
}
