package control

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"time"
)

// Key identifies a control: something that an operator can activate on all proxies, such as a write
// pause.
type Key struct {
	Kind   string `json:"kind"`
	Target string `json:"target,omitempty"`
}

// Entry is the latest operator command that activated or deactivated one control, such as a write
// pause.
type Entry struct {
	Key
	Lifted bool `json:"lifted,omitempty"`
	// Version is the time of the command in microseconds since the Unix epoch. If necessary, it is
	// raised above the version of the command that it replaces, so the proxies' clocks need not
	// agree.
	Version int64  `json:"version"`
	By      string `json:"by,omitempty"` // the proxy that received the command
	// Renewals is 0 for a command that lasts until it is undone. Otherwise the command expires
	// unless the proxy that issued it keeps increasing this number.
	Renewals uint32 `json:"renewals,omitempty"`
}

// IssuedAt returns the time of the command.
func (e Entry) IssuedAt() time.Time { return time.UnixMicro(e.Version) }

// NeedsRenewal reports whether the entry expires unless it is renewed.
func (e Entry) NeedsRenewal() bool { return e.Renewals > 0 }

// isSameCommand reports whether two entries for one key come from the same command.
func (e Entry) isSameCommand(other Entry) bool { return e.Version == other.Version && e.By == other.By }

// isNewerThan reports whether e is newer than the given entry for the same key. An expiry does not
// change an entry's version. So if an entry expires on a proxy that is cut off from the issuing
// proxy, a later renewal makes it active again.
func (e Entry) isNewerThan(old Entry) bool {
	order := cmp.Or(cmp.Compare(e.Version, old.Version), cmp.Compare(e.By, old.By), cmp.Compare(e.Renewals, old.Renewals))
	return order > 0 || order == 0 && e.Lifted && !old.Lifted
}

const (
	// MaxTargets is the maximum number of operator commands of one kind that can be active at once.
	MaxTargets = 100
	// maxLifted is the number of deactivated controls that are remembered; older ones are
	// forgotten. A proxy that was disconnected during more deactivations than this can make a
	// forgotten control active again.
	maxLifted = 100
	// maxEntries limits the total number of stored commands. It is higher than the other limits
	// require, because several proxies may accept commands at the same time.
	maxEntries = 1000
)

// entryMap holds the newest operator command for each control, such as a write pause.
type entryMap map[Key]Entry

// merge stores e if it is newer than the known entry, and reports whether it was.
func (s entryMap) merge(e Entry) bool {
	old, known := s[e.Key]
	if known && !e.isNewerThan(old) || !known && len(s) >= maxEntries {
		return false
	}
	s[e.Key] = e
	if lifted := slices.DeleteFunc(s.sortedEntries(), func(e Entry) bool { return !e.Lifted }); len(lifted) > maxLifted {
		delete(s, lifted[0].Key)
	}
	return true
}

// sortedEntries returns all entries, the oldest first.
func (s entryMap) sortedEntries() []Entry {
	return slices.SortedFunc(maps.Values(s), func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Version, b.Version), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Target, b.Target))
	})
}

// activeEntries returns the operator commands that are currently active, oldest first.
func (s entryMap) activeEntries() []Entry {
	return slices.DeleteFunc(s.sortedEntries(), func(e Entry) bool { return e.Lifted })
}

// hashEntries returns a hash of all entries.
func (s entryMap) hashEntries() uint64 {
	h := fnv.New64a()
	for _, e := range s.sortedEntries() {
		fmt.Fprintf(h, "%q %q %t %d %q %d\n", e.Kind, e.Target, e.Lifted, e.Version, e.By, e.Renewals)
	}
	return h.Sum64()
}
