package querystats

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/route"
)

// Blocked holds the fingerprints of the statements that the administrator has blocked. It is safe for concurrent use.
type Blocked struct {
	set atomic.Pointer[map[route.Fingerprint]bool] // nil if it is empty
}

// Set replaces the fingerprints. If one is invalid, they stay as they were.
func (b *Blocked) Set(fingerprints []string) error {
	set := make(map[route.Fingerprint]bool)
	for _, text := range fingerprints {
		f, err := route.ParseFingerprint(text)
		if err != nil {
			return err
		}
		set[f] = true
	}
	if len(set) == 0 {
		b.set.Store(nil)
	} else {
		b.set.Store(&set)
	}
	return nil
}

// IsEmpty reports whether no statement is blocked.
func (b *Blocked) IsEmpty() bool { return b.set.Load() == nil }

// Has reports whether a statement is blocked.
func (b *Blocked) Has(f route.Fingerprint) bool {
	set := b.set.Load()
	return set != nil && (*set)[f]
}
