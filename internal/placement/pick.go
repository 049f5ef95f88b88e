// Package placement decides which node serves a read. It considers the read's consistency level and
// fallbacks (Policy, in policy.go), the position that the session requires, and the state of the
// nodes in a topology.View (Pick, in pick.go). Each decision comes with a reason. If the chosen
// node has no free connection, PickByLoad in load.go looks for another.
//
// All functions are pure: they do no I/O and read no clock.
package placement

import (
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Why is the reason a node was picked.
type Why uint8

// The reasons for a routing decision. Their strings are metric label values.
const (
	WhyNotRouted             Why = iota // nothing has been routed yet
	WhyConnectionHeld                   // the transaction or the session already holds a connection
	WhyNotRead                          // the statement may write, or is not provably a read
	WhyRefused                          // a follower refused the statement, so it runs again on the leader
	WhyNoCatalog                        // the database's catalog is not loaded at the moment
	WhyLevel                            // the consistency level requires that the read run on the leader
	WhySameFollower                     // the follower that served the session's last read is still fresh enough
	WhyFollowerCaughtUp                 // the follower has replayed the position that the read requires
	WhyWaited                           // the follower replayed the required position while the read waited
	WhyRebalanced                       // the session moves back to the follower that the weights assign to it
	WhyNoFollower                       // no usable follower
	WhyWaitTimeout                      // no follower replayed the required position before the wait timed out
	WhyFollowersTooFarBehind            // every follower is known to lag by more than the wait timeout
	WhyTokenUnresolved                  // the position of the session's last read or write was not determined in time
	WhyStale                            // no follower is fresh enough, and the policy allows a stale read
	WhyDryRun                           // dry-run mode sends every statement to the leader
	// no follower replayed the last commit on the read's tables within the default wait of a few
	// milliseconds
	WhyTablesChanged
	// no follower replayed the last commit within the default wait, and it is not known which
	// tables that commit changed
	WhyUntracked
	WhyLessLoaded    // the follower that the session would have used has no free connection
	WhyFollowersBusy // no follower that is fresh enough has a free connection
)

// WhyCount is the number of Why values.
const WhyCount = 20

func (w Why) String() string {
	return [WhyCount]string{
		"nothing routed yet", "connection held", "not provably a read", "refused by a follower",
		"functions not loaded", "level leader", "stays on its follower", "follower covers the token",
		"follower reached the token while waited for", "returns to its follower", "no usable follower",
		"no follower reached the token in time", "every follower is further behind than the waiting budget",
		"last read's position not known in time", "stale read allowed", "dry run",
		"no follower has replayed the last change to its tables", "no follower has replayed the last commit, whose tables are not known",
		"its usual follower has no free connection", "no suitable follower has a free connection",
	}[w]
}

// Ask describes the read for which Pick chooses a node.
type Ask struct {
	Need  lsn.Position // the position that the node must have replayed
	Stay  int          // the node that served the session's last read, or NoNode
	Tried uint64       // nodes on which this statement has failed, as bits 1<<ID
	Turn  uint32       // a random number, fixed for each session, that spreads sessions over the followers

	// MaxAge is the maximum staleness of the chosen node's data, as of the time Ask.Now; 0 means no
	// limit.
	MaxAge time.Duration
	Now    topology.Instant

	Patient bool // use only followers that do not cancel reads for recovery conflicts
	Nearest bool // prefer the follower with the highest replay LSN, regardless of weights
	Stale   bool // also accept followers that are marked as lagging
	Return  bool // leave the session's current follower if load-balancing weights assign it to another
}

// NoNode stands for no node.
const NoNode = -1

// Decision is the node chosen for a read, with the reason.
type Decision struct {
	Node int  // NoNode if there is neither a suitable follower nor a leader
	Wait bool // no usable follower is fresh enough yet, but waiting may help
	Why  Why
}

// Pick chooses the node for a read: the session's current follower if it is still fresh enough,
// otherwise another follower that is. If there is none, it returns the leader, and sets
// Decision.Wait if a follower may still catch up. Pick uses only the cluster snapshot v, so the
// caller must still verify the WAL position for the connection that it acquires
// (topology.View.Proves).
func Pick(v *topology.View, a Ask) Decision {
	usable, best := 0, NoNode
	total := uint(0)
	for i := range v.Nodes {
		if !isEligibleFollower(v, i, &a) {
			continue
		}
		usable++
		if !isFreshEnough(v, i, &a) {
			continue
		}
		if i == a.Stay && !a.Return {
			return Decision{Node: i, Why: WhySameFollower}
		}
		total += v.Nodes[i].Share
		if best == NoNode || a.Nearest && v.Nodes[i].Position.LSN > v.Nodes[best].Position.LSN {
			best = i
		}
	}
	switch {
	case best != NoNode:
		if !a.Nearest && total > 0 {
			best = pickByWeight(v, &a, total)
		}
		why := WhyFollowerCaughtUp
		if best == a.Stay {
			why = WhySameFollower
		} else if a.Return {
			why = WhyRebalanced
		}
		return Decision{Node: best, Why: why}
	case usable > 0:
		return Decision{Node: v.Leader, Wait: true, Why: WhyWaitTimeout}
	default:
		return Decision{Node: v.Leader, Why: WhyNoFollower}
	}
}

// isEligibleFollower reports whether node i is a follower that may serve the read, regardless of its
// position.
func isEligibleFollower(v *topology.View, i int, a *Ask) bool {
	n := &v.Nodes[i]
	return (n.State == topology.Usable || a.Stale && n.State == topology.Lagging) &&
		n.Role == topology.RoleFollower && n.Drained == 0 && (n.Patient || !a.Patient) && a.Tried&(1<<uint(i)) == 0
}

// HasConflictFreeFollower reports whether there is a usable follower that has not been tried yet and
// does not cancel reads for recovery conflicts.
func HasConflictFreeFollower(v *topology.View, tried uint64) bool {
	a := Ask{Tried: tried, Patient: true}
	for i := range v.Nodes {
		if isEligibleFollower(v, i, &a) {
			return true
		}
	}
	return false
}

// isFreshEnough reports whether node i has replayed the WAL position that the read requires, and is
// within the read's staleness limit.
func isFreshEnough(v *topology.View, i int, a *Ask) bool {
	n := &v.Nodes[i]
	return v.History.Covers(n.Position, a.Need) &&
		(a.MaxAge == 0 || n.Fresh > 0 && a.Now.Since(n.Fresh) <= a.MaxAge)
}

// pickByWeight chooses among the suitable followers in proportion to their weights, which add up to
// the argument total. Each follower gets a range of numbers as wide as its weight, and the
// session's fixed random number (a.Turn) selects a range. So changing one weight moves few
// sessions, and only between neighboring followers.
func pickByWeight(v *topology.View, a *Ask, total uint) int {
	point := uint(uint64(a.Turn) * uint64(total) >> 32)
	for i := range v.Nodes {
		if isEligibleFollower(v, i, a) && isFreshEnough(v, i, a) {
			if point < v.Nodes[i].Share {
				return i
			}
			point -= v.Nodes[i].Share
		}
	}
	return NoNode
}

// AllFollowersLagBeyond reports whether every eligible follower lagged by more than the given
// duration at its last sample, so that waiting for one is pointless.
func AllFollowersLagBeyond(v *topology.View, a Ask, wait time.Duration) bool {
	for i := range v.Nodes {
		if isEligibleFollower(v, i, &a) && v.Nodes[i].Lag <= wait {
			return false
		}
	}
	return true
}

// AnyFollowerReplaysWithin reports whether a usable follower can be expected to replay a new commit within the
// given duration.
func AnyFollowerReplaysWithin(v *topology.View, a Ask, wait time.Duration) bool {
	for i := range v.Nodes {
		if isEligibleFollower(v, i, &a) && v.Nodes[i].ReplayDelay <= wait {
			return true
		}
	}
	return false
}

// recentSample is how long the result of a follower's health check is always treated as the
// follower's current WAL position.
const recentSample = 2 * time.Millisecond

// AllFollowersSampledRecently reports whether every usable follower was sampled so recently that a new sample
// would hardly show a later position. The threshold grows with the follower's replay delay.
func AllFollowersSampledRecently(v *topology.View, a Ask, now topology.Instant) bool {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; isEligibleFollower(v, i, &a) && now.Since(n.Sampled) > max(recentSample, n.ReplayDelay/4) {
			return false
		}
	}
	return true
}
