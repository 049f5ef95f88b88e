package topology

import "time"

// Lease is how long a proxy may assume that it is the only one, after a health check of the leader
// found no other proxy. So a commit that is at least this old is seen by reads through any proxy.
// All proxies in front of the same servers must agree on the value, so it cannot be configured. It
// is unrelated to the write lease. The rules and their proof are in lagwatch/lease.go.
const Lease = 600 * time.Millisecond

// Announced reports whether every other proxy must have noticed this one. If so, this proxy may
// acknowledge a commit immediately, because no other proxy can still assume that it is the only one
// and miss the commit. The argument now must be an instant after the commit.
func (v *View) Announced(now Instant) bool { return now < v.AnnouncedUntil }
