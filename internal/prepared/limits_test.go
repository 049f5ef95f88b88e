package prepared

import "testing"

func TestMayStoreStatement(t *testing.T) {
	for _, c := range []struct {
		size, own, stored int
		want              bool
	}{
		{1, SessionShare - 1, 10 * maxStoredBytes, true}, // other clients cannot take a session's share
		{1, SessionShare, maxStoredBytes, false},
		{1, SessionShare, maxStoredBytes - 1, true},
		{32 << 20, 0, 0, true},
		{1, maxSessionBytes, 0, false},
	} {
		if got := mayStoreStatement(c.size, c.own, c.stored); got != c.want {
			t.Errorf("%+v: %t", c, got)
		}
	}
}
