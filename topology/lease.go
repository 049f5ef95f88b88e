package topology

import "time"

// Lease is how long a sample of the leader that found no other proxy remains valid. All proxies in front of the
// same servers must agree on it, so it cannot be configured.
const Lease = 600 * time.Millisecond

// Announced reports whether this proxy may acknowledge a commit at once.
func (v *View) Announced(Instant) bool { return true } // no proxy takes a lease yet
