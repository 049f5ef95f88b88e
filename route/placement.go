package route

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Which node serves a read is decided in internal/placement. These are the names that it has
// had here.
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

// The levels, fallbacks, deliveries and ways to tell of lost writes.
const (
	LevelSession  = placement.LevelSession
	LevelLeader   = placement.LevelLeader
	LevelStrong   = placement.LevelStrong
	LevelService  = placement.LevelService
	LevelBounded  = placement.LevelBounded
	LevelEventual = placement.LevelEventual
	LevelAuto     = placement.LevelAuto
	LevelCount    = placement.LevelCount

	FallLeader    = placement.FallLeader
	FallError     = placement.FallError
	FallStale     = placement.FallStale
	FallbackCount = placement.FallbackCount

	DeliverInline = placement.DeliverInline
	DeliverLazy   = placement.DeliverLazy
	DeliverOff    = placement.DeliverOff

	LostError  = placement.LostError
	LostNotice = placement.LostNotice
)

// The reasons for a node.
const (
	WhyNothing    = placement.WhyNothing
	WhyBound      = placement.WhyBound
	WhyNotRead    = placement.WhyNotRead
	WhyReplay     = placement.WhyRefused
	WhyNoCatalog  = placement.WhyNoCatalog
	WhyLevel      = placement.WhyLevel
	WhyStays      = placement.WhyStays
	WhyCovers     = placement.WhyCovers
	WhyWaited     = placement.WhyWaited
	WhyReturns    = placement.WhyReturns
	WhyNoFollower = placement.WhyNoFollower
	WhyBudget     = placement.WhyBudget
	WhyHopeless   = placement.WhyHopeless
	WhyNotSettled = placement.WhyNotSettled
	WhyStale      = placement.WhyStale
	WhyCount      = placement.WhyCount

	NoNode = placement.NoNode
)

// Pick is placement.Pick.
func Pick(v *topology.View, a Ask) Decision { return placement.Pick(v, a) }

// HasPatient is placement.HasPatient.
func HasPatient(v *topology.View, tried uint64) bool { return placement.HasPatient(v, tried) }

// Hopeless is placement.Hopeless.
func Hopeless(v *topology.View, a Ask, wait time.Duration) bool {
	return placement.Hopeless(v, a, wait)
}

// Both is placement.Both.
func Both(a, b Level) Level { return placement.Both(a, b) }

// ParseLevel is placement.ParseLevel.
func ParseLevel(s string) (Level, error) { return placement.ParseLevel(s) }

// ParseFallback is placement.ParseFallback.
func ParseFallback(s string) (Fallback, error) { return placement.ParseFallback(s) }

// ParseDelivery is placement.ParseDelivery.
func ParseDelivery(s string) (Delivery, error) { return placement.ParseDelivery(s) }

// ParseLostWrite is placement.ParseLostWrite.
func ParseLostWrite(s string) (LostWrite, error) { return placement.ParseLostWrite(s) }
