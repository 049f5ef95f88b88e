package token

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestIsPlausibleCommitLSN(t *testing.T) {
	const sampled = lsn.LSN(5 << 32)
	for at, want := range map[lsn.LSN]bool{
		0:                                  false, // the call failed
		sampled - 1:                        true,  // a health check overtook the commit
		sampled + maxUnverifiedAdvance:     true,
		sampled + maxUnverifiedAdvance + 1: false,
		0x6b6579636c6f616b:                 false, // "keycloak"
	} {
		if got := isPlausibleCommitLSN(at, sampled); got != want {
			t.Errorf("%v after a health check at %v: %t, want %t", at, sampled, got, want)
		}
	}
}
