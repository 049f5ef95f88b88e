// Package clock has the origin of the process's monotonic clock. A topology.Instant and the cached time of an event loop
// both count from it, so they can be compared.
package clock

import "time"

// Origin lies just before the start of the process, so that a reading of 0 can mean "none".
var Origin = time.Now().Add(-time.Millisecond)
