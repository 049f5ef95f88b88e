package login

import (
	"net/netip"
	"testing"
	"time"
)

// TestBoundedMap checks that only a new key in a full map evicts an entry, and never itself.
func TestBoundedMap(t *testing.T) {
	const limit = 3
	m := newBoundedMap[int, string](limit)
	for key := range 10 {
		m.set(key, "first")
		m.set(key, "second")
		if got := m.get(key); got != "second" {
			t.Errorf("get(%d) = %q, want the last value set", key, got)
		}
		if got, want := len(m.entries), min(key+1, limit); got != want {
			t.Errorf("%d entries after key %d, want %d", got, key, want)
		}
	}
}

// TestThrottleEvictsExpiredFirst checks that a full throttle drops expired counts before current ones.
func TestThrottleEvictsExpiredFirst(t *testing.T) {
	const current = 20
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) }
	f := throttle{counts: newBoundedMap[netip.Addr, *failureCount](current + 1)}
	f.counts.set(address(255), &failureCount{since: time.Now().Add(-failureWindow)})
	for i := range current + 1 {
		f.recordFailure(address(i))
	}
	for i := range current + 1 {
		if f.counts.get(address(i)) == nil {
			t.Errorf("the count for %v was evicted", address(i))
		}
	}
}
