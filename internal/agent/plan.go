package agent

import (
	"fmt"
	"slices"
	"time"
)

// action is a repair.
type action string

const (
	doNothing   action = ""
	verify      action = "verify the server's address"
	writeGuard  action = "write standby.signal"
	removeGuard action = "remove standby.signal"
	emptyGuard  action = "clear standby.signal" // the server has become an ordinary follower
	stopLeader  action = "stop the server"
	startServer action = "start the server as a follower"
	rejoin      action = "rejoin the server"
	needPerson  action = "leave the server to an operator"
)

// situation is the input of planRepair.
type situation struct {
	state
	now time.Time

	guard    guard // valid if hasGuard is set
	hasGuard bool  // the server is or was a leader, and has not followed another since

	interrupted bool      // an unfinished rejoin forbids starting the server
	startFailed bool      // the latest attempt to start the server failed
	stoppedByUs bool      // the agent has stopped the server
	repairedAt  time.Time // when the agent last started or rejoined the server
}

// suspendedTimeouts is how many times failover.timeout a server stays suspended in the hope that its
// lease returns. Its clients hang meanwhile.
const suspendedTimeouts = 3

// planRepair returns the next repair and the reason for it.
func planRepair(s *situation) (action, string) {
	switch {
	case !s.active:
		if s.order.Coordinator && s.hasGuard && s.server.writable {
			return removeGuard, "failover.mode is observe"
		}
		return doNothing, ""
	case !s.verified && s.server.ready:
		return verify, ""
	case !s.verified && (s.server.pid != 0 || s.server.writable):
		return doNothing, ""
	case s.server.writable:
		return s.planForLeader()
	case s.hasCurrentOrder(s.now) && s.order.Maintenance:
		return doNothing, ""
	case s.server.pid == 0:
		return s.planForStoppedServer()
	default:
		return s.planForFollower()
	}
}

func (s *situation) planForLeader() (action, string) {
	switch {
	case s.server.pid == 0:
		return stopLeader, "backends have outlived the postmaster"
	case s.isSuspended() && s.order.Fence != "" && (s.order.OtherLeader != "" || s.order.Dead):
		return stopLeader, s.order.Fence
	case s.isSuspended() && s.now.Sub(s.suspendedAt) >= suspendedTimeouts*s.timeout:
		return stopLeader, "its lease has not returned"
	case s.hasCurrentOrder(s.now) && s.order.Maintenance && s.order.Fence == "":
		if s.server.hasStandbySignal {
			return removeGuard, "in a maintenance window the leader may restart as the leader"
		}
	case !s.hasGuard || s.guard.Timeline != s.server.timeline || s.guard.Timeout != s.timeout || !slices.Equal(s.guard.Others, s.others):
		return writeGuard, "a leader must restart as a follower"
	}
	return doNothing, ""
}

func (s *situation) planForStoppedServer() (action, string) {
	current := s.hasCurrentOrder(s.now)
	hasLeader := current && s.order.OtherLeader != ""
	// The delay leaves time for a restart by an operator or a service manager. After a deliberate
	// shutdown, it also lets a failover choose another server.
	delay := s.timeout / 3
	if s.server.clean {
		delay = 2 * s.timeout
	}
	switch {
	case s.server.isStoppedLeader() && !s.interrupted:
		return writeGuard, "a stopped leader must restart as a follower"
	case s.order.Dead, s.server.isRestoring && !s.interrupted, !s.stoppedByUs && s.now.Sub(s.serverChanged) < delay:
		return doNothing, ""
	case s.interrupted && hasLeader:
		return rejoin, "an earlier rejoin was interrupted"
	case s.interrupted:
		return doNothing, ""
	case s.server.system == 0:
		return needPerson, "the data directory has no readable control file"
	case hasLeader && s.hasGuard:
		return s.planForFormerLeader()
	case hasLeader && s.startFailed:
		return rejoin, "the server does not start"
	case current || s.hasGuard:
		return startServer, "it is stopped"
	}
	return doNothing, ""
}

func (s *situation) planForFollower() (action, string) {
	switch {
	case !s.hasCurrentOrder(s.now) || s.order.OtherLeader == "" || s.order.Dead:
	case s.hasGuard && s.order.Following:
		return emptyGuard, "the server follows " + s.order.OtherLeader
	case s.hasGuard:
		return s.planForFormerLeader()
	case s.order.Rejoin != "" && s.orderedAt.Sub(s.repairedAt) > s.timeout: // the coordinator has checked the server since
		return rejoin, s.order.Rejoin
	}
	return doNothing, ""
}

func (s *situation) planForFormerLeader() (action, string) {
	if s.guard.Timeline > s.order.Timeline { // the proxies may have adopted an outdated server
		return needPerson, fmt.Sprintf("the server was the leader of timeline %d, but %s leads the older timeline %d: run lsnproxy rejoin on the server whose writes may be lost",
			s.guard.Timeline, s.order.OtherLeader, s.order.Timeline)
	}
	return rejoin, s.order.OtherLeader + " has replaced it as the leader"
}
