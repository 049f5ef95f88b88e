package route

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Aliases for the types of internal/placement, which decides which node serves a read.
//
// Deprecated: Placement is internal to the proxy. These names remain for compatibility.
type (
	Ask       = placement.Ask
	Decision  = placement.Decision
	Delivery  = placement.Delivery
	Fallback  = placement.Fallback
	Level     = placement.Level
	LevelWait = placement.LevelWait
	LostWrite = placement.LostWrite
	Policy    = placement.Policy
	Why       = placement.Why
)

// Aliases for the consistency levels, fallbacks, token reporting modes and ways to report lost
// writes.
//
// Deprecated: Placement is internal to the proxy. These names remain for compatibility.
const (
	LevelSession  = placement.LevelSession
	LevelLeader   = placement.LevelLeader
	LevelStrong   = placement.LevelStrong
	LevelService  = placement.LevelService
	LevelBounded  = placement.LevelBounded
	LevelEventual = placement.LevelEventual
	LevelAuto     = placement.LevelAuto
	LevelCount    = placement.LevelCount

	FallLeader    = placement.FallbackLeader
	FallError     = placement.FallbackError
	FallStale     = placement.FallbackStale
	FallbackCount = placement.FallbackCount

	DeliverInline = placement.DeliverInline
	DeliverLazy   = placement.DeliverLazy
	DeliverOff    = placement.DeliverOff

	LostError  = placement.LostError
	LostNotice = placement.LostNotice
)

// Aliases for the reasons for a routing decision.
//
// Deprecated: Placement is internal to the proxy. These names remain for compatibility.
const (
	WhyNothing    = placement.WhyNotRouted
	WhyBound      = placement.WhyConnectionHeld
	WhyNotRead    = placement.WhyNotRead
	WhyReplay     = placement.WhyRefused
	WhyNoCatalog  = placement.WhyNoCatalog
	WhyLevel      = placement.WhyLevel
	WhyStays      = placement.WhySameFollower
	WhyCovers     = placement.WhyFollowerCaughtUp
	WhyWaited     = placement.WhyWaited
	WhyReturns    = placement.WhyRebalanced
	WhyNoFollower = placement.WhyNoFollower
	WhyBudget     = placement.WhyWaitTimeout
	WhyHopeless   = placement.WhyFollowersTooFarBehind
	WhyNotSettled = placement.WhyTokenUnresolved
	WhyStale      = placement.WhyStale
	WhyCount      = placement.WhyCount

	NoNode = placement.NoNode
)

// Pick chooses the node for a read.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func Pick(v *topology.View, a Ask) Decision { return placement.Pick(v, a) }

// HasPatient reports whether there is a usable follower that does not cancel reads for recovery
// conflicts. It skips the nodes in the given bit mask, which have already been tried.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func HasPatient(v *topology.View, tried uint64) bool {
	return placement.HasConflictFreeFollower(v, tried)
}

// Hopeless reports whether waiting for a follower is pointless, because every eligible follower
// lagged by more than the given duration at its last health check.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func Hopeless(v *topology.View, a Ask, wait time.Duration) bool {
	return placement.AllFollowersLagBeyond(v, a, wait)
}

// Both returns the weakest consistency level that gives the guarantees of both a and b.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func Both(a, b Level) Level { return placement.CombineLevels(a, b) }

// ParseLevel parses the name of a consistency level, ignoring case.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func ParseLevel(s string) (Level, error) { return placement.ParseLevel(s) }

// ParseFallback parses the name of a fallback, ignoring case.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func ParseFallback(s string) (Fallback, error) { return placement.ParseFallback(s) }

// ParseDelivery parses the name of a token reporting mode, ignoring case.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func ParseDelivery(s string) (Delivery, error) { return placement.ParseDelivery(s) }

// ParseLostWrite parses "error" or "notice", ignoring case.
//
// Deprecated: Placement is internal to the proxy. This function remains for compatibility.
func ParseLostWrite(s string) (LostWrite, error) { return placement.ParseLostWrite(s) }
