package topology

import "time"

// Lease is the longest time for which a proxy relies on a sample of the leader that found no other
// proxy. So reads through any proxy see a commit once it is that old. All proxies in front of the
// same servers must agree on the value, so it cannot be configured. It is unrelated to the write
// lease. The rules and their proof are in lagwatch/lease.go.
const Lease = 600 * time.Millisecond

// Announced reports whether every other proxy must have noticed this one. If so, this proxy may
// acknowledge a commit immediately, because no other proxy can hold a lease that misses the commit.
// now must be an instant after the commit.
func (v *View) Announced(now Instant) bool { return now < v.AnnouncedUntil }
