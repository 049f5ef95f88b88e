package control

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"time"
)

// Key identifies a control.
type Key struct {
	Kind   string `json:"kind"`
	Target string `json:"target,omitempty"`
}

// Entry is the latest command for one control.
type Entry struct {
	Key
	Lifted bool `json:"lifted,omitempty"`
	// Version is the time of the command in microseconds since the Unix epoch, raised if necessary
	// to exceed the version that the command replaces. So clocks need not agree.
	Version int64  `json:"version"`
	By      string `json:"by,omitempty"` // the proxy that received the command
	// Renewals is 0 for an entry that lasts until it is lifted. Otherwise the entry is held: it
	// expires unless its author keeps increasing this number.
	Renewals uint32 `json:"renewals,omitempty"`
}

// Since returns the time of the command.
func (e Entry) Since() time.Time { return time.UnixMicro(e.Version) }

// IsHeld reports whether the entry expires unless it is renewed.
func (e Entry) IsHeld() bool { return e.Renewals > 0 }

// isSameCommand reports whether two entries for one key come from the same command.
func (e Entry) isSameCommand(other Entry) bool { return e.Version == other.Version && e.By == other.By }

// replaces reports whether e is newer than an entry for the same key. Expiry only sets Lifted, so a
// later renewal overrides the expiry on a proxy that was cut off from the author.
func (e Entry) replaces(old Entry) bool {
	order := cmp.Or(cmp.Compare(e.Version, old.Version), cmp.Compare(e.By, old.By), cmp.Compare(e.Renewals, old.Renewals))
	return order > 0 || order == 0 && e.Lifted && !old.Lifted
}

const (
	// MaxTargets limits the controls of one kind that can be in force.
	MaxTargets = 100
	// maxLifted limits the entries of lifted controls. The oldest are forgotten, so a proxy that was
	// cut off during that many later commands can bring a lifted control back.
	maxLifted = 100
	// maxEntries leaves room for commands that several proxies accept at the same time.
	maxEntries = 1000
)

// state holds the newest entry for each control.
type state map[Key]Entry

// merge stores e if it is newer than the known entry, and reports whether it was.
func (s state) merge(e Entry) bool {
	old, known := s[e.Key]
	if known && !e.replaces(old) || !known && len(s) >= maxEntries {
		return false
	}
	s[e.Key] = e
	if lifted := slices.DeleteFunc(s.sorted(), func(e Entry) bool { return !e.Lifted }); len(lifted) > maxLifted {
		delete(s, lifted[0].Key)
	}
	return true
}

// sorted returns all entries, the oldest first.
func (s state) sorted() []Entry {
	return slices.SortedFunc(maps.Values(s), func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Version, b.Version), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Target, b.Target))
	})
}

// inForce returns the entries that are not lifted, the oldest first.
func (s state) inForce() []Entry {
	return slices.DeleteFunc(s.sorted(), func(e Entry) bool { return e.Lifted })
}

// digest returns a hash of all entries.
func (s state) digest() uint64 {
	h := fnv.New64a()
	for _, e := range s.sorted() {
		fmt.Fprintf(h, "%q %q %t %d %q %d\n", e.Kind, e.Target, e.Lifted, e.Version, e.By, e.Renewals)
	}
	return h.Sum64()
}
