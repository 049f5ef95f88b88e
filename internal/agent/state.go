package agent

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
)

// defaultTimeout stands in for failover.timeout until a coordinator has answered.
const defaultTimeout = 3 * time.Second

// state is what the agent's goroutines share. Its methods do no I/O. Slices are replaced, never
// modified.
type state struct {
	active   bool          // the proxies are in mode promote
	verified bool          // the data directory belongs to the server at Options.Node
	timeout  time.Duration // failover.timeout
	others   []string      // the addresses of the other nodes, except dead ones

	cannotFence bool   // the verification has failed
	archiveMode string // as of the latest self-test that reached the server
	linkGuard   bool   // the guard may be a symbolic link

	env serverEnvironment

	server        serverState
	serverReadAt  time.Time // when the reading of server began
	serverChanged time.Time // when a start, a stop or a promotion was last recorded; only later requests report it
	firstSeen     bool      // the server has not changed since the agent started
	lastPID       int       // the postmaster that was last seen
	lastSystem    uint64    // the system identifier of the last running server that got an order, or 0
	leaderPID     int       // the postmaster that was last seen to accept writes

	order     agentproto.Response // the coordinator's latest response
	orderedAt time.Time           // when the request for it was sent

	windowEndedAt time.Time // when an order last ended a maintenance window

	grantedAt    time.Time // when the coordinator's latest lease was requested
	leaseUntil   time.Time
	noProofUntil time.Time // until when a lease on a follower replaces the proofs
	// revokedAt is when the latest order to fence arrived. Leases requested before it are void.
	revokedAt   time.Time
	suspendedAt time.Time // zero unless the server's processes are suspended

	trusted      bool      // a proxy has proved that it knows the token, or has granted a lease on the server
	unprovenAt   time.Time // when something last answered a request without that proof
	unreadableAt time.Time // when a read of the lease on the server last failed, or had a role that gets none

	resume       uint32 // see agentproto.Request.Resume
	demoted      bool   // see agentproto.Request.Demoted
	stuckOnLock  bool   // see agentproto.Request.StuckOnLock
	awaitsWAL    bool   // see agentproto.Request.AwaitsWAL
	wasRival     bool
	untouchedPID int // the postmaster for which agentproto.Request.Untouched holds, or 0

	archiving      agentproto.Archiving // see agentproto.Request
	archivedBefore uint32

	problem         string // why the latest repair failed
	selfTestProblem string
	keepWALProblem  string
	archiveProblem  string

	foreignWALOn      uint32 // the leader's timeline, if the archive has WAL that it did not write
	foreignWALProblem string
}

// pollInterval is the time between two requests to a proxy.
func (s *state) pollInterval() time.Duration { return agentproto.LeasePace(s.timeout) / 12 }

// fenceMargin is how long before the end of the lease the server is suspended. It covers clock
// drift and a late wake-up of the agent.
func (s *state) fenceMargin() time.Duration { return agentproto.LeasePace(s.timeout) / 10 }

func (s *state) isSuspended() bool { return !s.suspendedAt.IsZero() }

// hasLease reports whether the server may accept writes at the given time.
func (s *state) hasLease(at time.Time) bool { return s.order.Fence == "" && at.Before(s.leaseUntil) }

// hasCurrentOrder reports whether the coordinator's latest response is recent enough to act on.
func (s *state) hasCurrentOrder(now time.Time) bool {
	return s.order.Coordinator && now.Sub(s.orderedAt) < s.timeout
}

// holdsOtherCluster reports whether someone has put another cluster into the data directory since its server ran.
func (s *state) holdsOtherCluster() bool { return s.lastSystem != 0 && s.server.system != s.lastSystem }

// recordServerState stores the server's state, and reports whether it has changed.
func (s *state) recordServerState(server serverState, readAt, now time.Time) bool {
	if readAt.Before(s.serverReadAt) {
		return false
	}
	was := s.server
	if s.serverChanged.IsZero() || server.pid != was.pid || server.writable != was.writable {
		s.serverChanged, s.firstSeen = now, s.serverChanged.IsZero()
	}
	s.lastPID = cmp.Or(server.pid, s.lastPID)
	if server.ready && s.orderedAt.After(s.serverChanged) { // a proxy refuses the requests about another cluster
		s.lastSystem = server.system
	}
	if server.writable && server.ready {
		s.leaderPID = server.pid
	}
	if server.isProcessOne() { // the directory may have been verified while the server was stopped
		s.verified, s.cannotFence = false, true
	}
	s.server, s.serverReadAt = server, readAt
	return server != was
}

// recordResponse applies a proxy's response to a request sent at sentAt, and reports whether the
// order has changed.
func (s *state) recordResponse(r agentproto.Response, sentAt, now time.Time) bool {
	s.trusted = true
	if !r.Coordinator || sentAt.Before(s.orderedAt) {
		return false
	}
	was := s.order
	fenceApplies := r.Fence != "" && s.server.writable && !s.orderedAt.After(s.serverChanged) // see explainFence
	s.order, s.orderedAt, s.active, s.others = r, sentAt, r.Promote, r.Others
	if was.Maintenance && !r.Maintenance {
		s.windowEndedAt = now
	}
	lowered := r.Timeout > 0 && r.Timeout < s.timeout
	if r.Timeout > 0 {
		s.timeout = r.Timeout
	}
	if limit := sentAt.Add(s.timeout - s.fenceMargin()); lowered && s.leaseUntil.After(limit) {
		s.leaseUntil = limit // this coordinator would not wait for the longer lease
	}
	if r.Fence != "" {
		s.leaseUntil, s.revokedAt = time.Time{}, now
	} else if r.Lease > 0 && s.extendLease(sentAt, r.Lease) {
		s.grantedAt = sentAt
	}
	return lowered || fenceApplies || r.Epoch != was.Epoch || r.Fence != was.Fence || r.Promote != was.Promote || r.Maintenance != was.Maintenance || r.Bystander != was.Bystander ||
		r.ShutDown != was.ShutDown || r.Recording != was.Recording || (r.Resume == 0) != (was.Resume == 0) || r.Lease > 0 && s.isSuspended()
}

// recordServerLease applies a lease that the coordinator has published on the server, and that began
// at from. It replaces what is left of an older order, from when the server was a follower.
func (s *state) recordServerLease(from time.Time, length time.Duration) {
	if !from.After(s.revokedAt) {
		return
	}
	if from.After(s.orderedAt) {
		s.order = agentproto.Response{Timeline: s.server.timeline, Maintenance: s.order.Maintenance}
	}
	if s.extendLease(from, length) && from.After(s.grantedAt) {
		s.grantedAt, s.trusted = from, true
	}
}

// recordFollowerLease applies a lease that the coordinator has published on a follower. Its last part is
// left for a proof, in case no other lease follows.
func (s *state) recordFollowerLease(from time.Time, length time.Duration) {
	until := from.Add(min(length, s.timeout) - agentproto.LeasePace(s.timeout)/2)
	if s.extendLease(from, length) && until.After(s.noProofUntil) {
		s.noProofUntil = until
	}
}

// extendLease adds a lease that was requested at from, and reports whether it counts.
func (s *state) extendLease(from time.Time, length time.Duration) bool {
	if s.order.Fence != "" || !from.After(s.revokedAt) {
		return false
	}
	if until := from.Add(min(length, s.timeout) - s.fenceMargin()); until.After(s.leaseUntil) {
		s.leaseUntil = until
	}
	return true
}

// explainFence returns why the server must be suspended now. If it need not be, the reason is empty,
// and recheck is the time after which that may have changed.
func (s *state) explainFence(now time.Time) (why string, recheck time.Duration) {
	switch {
	case !s.active || !s.verified || !s.server.writable:
		return "", s.timeout
	case s.order.Fence != "" && s.orderedAt.After(s.serverChanged):
		return s.order.Fence, 0
	case now.Sub(s.unprovenAt) < s.timeout && (!s.trusted || now.Sub(s.unreadableAt) < s.timeout && !s.isSuspended()):
		// The proxies run, but this agent can get no lease from them. They do not count on its fence.
		return "", s.pollInterval()
	}
	// A server that has just been promoted needs a moment to get its first lease. It cannot count
	// as failed that early. A leader that resumes can, and has had its lease.
	deadline := s.serverChanged.Add(s.timeout / 3)
	if s.firstSeen { // before it publishes a lease, the coordinator must also notice that the previous agent is silent
		deadline = s.serverChanged.Add(s.timeout / 2)
	}
	if s.leaseUntil.After(deadline) || s.isSuspended() || s.order.Resume != 0 {
		deadline = s.leaseUntil
	}
	if now.Before(deadline) {
		return "", deadline.Sub(now)
	}
	return "the lease has expired: no coordinator renews it, and not all other nodes receive this server's WAL", 0
}

// buildRequest returns the next request to a proxy, without its Node and Sequence.
func (s *state) buildRequest(now time.Time) agentproto.Request {
	problems := slices.DeleteFunc([]string{s.problem, s.foreignWALProblem, s.selfTestProblem, s.keepWALProblem, s.archiveProblem}, func(p string) bool { return p == "" })
	problem := strings.Join(strings.Fields(strings.Join(problems, "; ")), " ") // the status has one line for it
	r := agentproto.Request{
		System: s.server.system, Problem: problem, Relay: now.Sub(s.unprovenAt) < s.timeout, StuckOnLock: s.stuckOnLock, InWindow: s.order.Maintenance,
		CannotFence: s.cannotFence, CanShutDown: s.verified && !s.isSuspended(), Resume: s.resume, WasRival: s.wasRival, Unchosen: s.order.RulesOutLeading(),
		Archiving: new(s.archiving), ArchivedBefore: s.archivedBefore, ForeignWAL: s.foreignWALOn != 0 && s.foreignWALOn >= s.order.Timeline,
	}
	if s.server.writable {
		r.Timeline, r.Guarded = s.server.timeline, s.server.hasStandbySignal
	} else {
		r.InRecovery, r.Demoted = s.verified && s.server.ready, s.verified && s.demoted
		r.AwaitsWAL = s.verified && s.awaitsWAL
		r.Untouched = r.InRecovery && s.server.pid == s.untouchedPID
	}
	if s.verified && s.server.system != 0 {
		r.NoCheckpointOn = new(s.server.noCheckpointOn)
	}
	if s.verified && s.order.Fence != "" && (s.isSuspended() && !s.server.becomesLeader || s.server.isGuardedNonWriter()) {
		r.FencedEpoch = s.order.Epoch
	}
	if s.verified && s.order.ShutDown && s.server.hasStandbySignal {
		r.ShutDownLSN = s.server.shutDownLSN
	}
	return r
}

// isRunningLeader reports whether the server accepts writes and has not been ordered to stop that.
func (s *state) isRunningLeader() bool {
	return s.active && s.verified && s.server.writable && s.server.ready && !s.isSuspended() && (s.order.Fence == "" || !s.orderedAt.After(s.serverChanged))
}

// needsServerLease reports whether the coordinator's lease should be looked for on the server,
// because none has arrived over HTTP.
func (s *state) needsServerLease(now time.Time) bool {
	return s.isRunningLeader() && now.Sub(s.orderedAt) > 2*s.pollInterval()
}

// needsProof reports whether the lease should be renewed through the other nodes, because the
// coordinator has missed several renewals.
func (s *state) needsProof(now time.Time) bool {
	return s.isRunningLeader() && s.order.Fence == "" && now.Sub(s.grantedAt) > 3*s.pollInterval() && now.Sub(s.serverChanged) > s.pollInterval()
}

// needsFollowerLease reports whether the coordinator's lease should be looked for on the other nodes. The
// delay lets the proofs get their connections first.
func (s *state) needsFollowerLease(now time.Time) bool {
	return s.needsProof(now) && len(s.others) > 0 && now.Sub(s.grantedAt) > s.timeout && now.Sub(s.serverChanged) > s.timeout
}
