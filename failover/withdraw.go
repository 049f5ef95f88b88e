package failover

import (
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// The choice of a target can be withdrawn only if the target is not promoted and no request to
// promote it can still take effect. Otherwise two servers could start timelines with the same
// number. Only the coordinator that made the choice knows of all requests.

// PromotionRequests is what this coordinator knows about the requests to promote the current target.
type PromotionRequests struct {
	// Known is set if this proxy has been the coordinator since before the target was chosen, and
	// has not run the promote hook.
	Known bool
	// Run is the start time of the server that may have accepted a request, or 0 if none may have.
	Run int64
}

// planWithdrawal returns a Step that withdraws the choice of a target that has refused promotion,
// failed before it was asked, crashed during its promotion, or has a promoted rival. It returns false
// unless that is safe and another server could become the leader.
func (in *Input) planWithdrawal(target *Node) (Step, bool) {
	if !in.Requests.Known || in.FenceHook.Running || target.Seen < in.Since {
		return Step{}, false
	}
	restarted := in.hasRestartedSinceRequest(target)
	var why string
	switch {
	case restarted && target.isReachable() && target.Unread && in.Decree.Change.isTargetBehind(target):
		return in.planForRestoredTarget(target), true
	case restarted && target.isReachable() && target.Unread && !target.Delayed:
		return Step{Phase: Promotion, Node: target.Address, Why: "waiting until the restarted target has read its WAL"}, true
	case !in.isTargetProvablyUnpromoted(target):
		return Step{}, false
	case restarted:
		why = "restarted during its promotion"
	case in.isTargetLost(target):
		why = "stopped responding before its promotion"
	case target.Refused[PromoteNode] != "":
		why = "refused promotion: " + target.Refused[PromoteNode]
	case in.mayRivalReplaceTarget() && in.findPromotedRival() != nil:
		why = "is not the server that someone has promoted"
	default:
		return Step{}, false
	}
	c := in.Decree.Change
	hasAlternative := in.findPromotedRival() != nil || slices.ContainsFunc(in.Nodes, func(n Node) bool {
		n.Unread = false // a server without primary_conninfo stays so until a new choice detaches it
		return n.Address != target.Address && in.isPromotable(&n)
	})
	if in.isOldLeaderBack() && (c.Stall == "" || !hasAlternative) {
		return in.restoreOldLeader(c.Old + " is reachable again, and the target " + why), true
	}
	if !hasAlternative {
		return Step{}, false
	}
	return in.newLeaderRecordStep(Choose, "", in.Decree.Timeline, c.withoutTarget(), "choosing again, because %s %s", target.Address, why), true
}

// failedHookGrace is how long a promote hook that has failed is given to take effect. It ends before the hook is retried.
const failedHookGrace = 8 * time.Second

// mayStillBePromoted reports whether the target may have been signaled, although it is still a follower. Nothing proves the
// opposite for a failed hook, but without a limit a broken one would keep a healthy former leader from accepting writes.
func (in *Input) mayStillBePromoted(target *Node) bool {
	failedAt := target.hook.promoteFailedAt
	return in.mayHaveAcceptedPromotion(target) || failedAt != 0 && in.Now.Since(failedAt) < failedHookGrace
}

// mayHaveAcceptedPromotion reports whether a request may have taken effect, although the latest one has failed. A refusal by the
// server would have met an earlier coordinator too, but a failed connection says nothing about that one's request.
func (in *Input) mayHaveAcceptedPromotion(target *Node) bool {
	return in.Requests.Run != 0 || in.hasPromoteHookSucceeded(target) || !in.Requests.Known && isConnectionFailure(target.Refused[PromoteNode])
}

// isTargetLost reports whether the target has stopped responding before its promotion.
func (in *Input) isTargetLost(target *Node) bool {
	return target != nil && !target.isReachable() && in.Now.Since(target.Seen) >= in.Timeout && in.isTargetProvablyUnpromoted(target)
}

// hasRestartedSinceRequest reports whether the target is the server that may have accepted a
// request to promote it, and has restarted since. PostgreSQL discards the request when it starts.
func (in *Input) hasRestartedSinceRequest(target *Node) bool {
	return in.Requests.Run != 0 && slices.Contains(target.Runs, in.Requests.Run)
}

// isTargetProvablyUnpromoted reports whether the target was not promoted, and will not be unless
// this coordinator asks for it again.
func (in *Input) isTargetProvablyUnpromoted(target *Node) bool {
	switch {
	case !in.Requests.Known || !target.Follower:
		return false
	case in.Requests.Run == 0:
		return true
	}
	return in.hasRestartedSinceRequest(target) && in.hasUsableWAL(target) && !target.Unread && target.Received <= in.Decree.Change.Position
}

// trackPromotionRequests returns what this proxy knows about the requests to promote the target. A
// proxy is the coordinator for a whole Raft term, so no other proxy has acted if the term is the
// same as before the choice.
func (r *Runner) trackPromotionRequests(state *election.State, d *Decree) PromotionRequests {
	if d.Change == nil || d.Change.Phase != Promotion {
		r.requests, r.requestsTerm = PromotionRequests{Known: state.Coordinates}, state.Term
	} else if state.Term != r.requestsTerm {
		r.requests.Known = false
	}
	return r.requests
}

// refusedPromotionError marks an error after which pg_promote has certainly had no effect.
type refusedPromotionError struct{ error }

func (e refusedPromotionError) Unwrap() error { return e.error }

// markRefusedPromotion wraps an error from the statement that calls pg_promote if it shows that the
// server did not signal its startup process: the role may not call the function, or the file
// "promote" could not be created. Other errors, such as a cancellation, may come after the signal.
func markRefusedPromotion(err error) error {
	var e *pgconn.PgError
	if errors.As(err, &e) && e.SeverityUnlocalized == "ERROR" && (e.Code == sqlstate.InsufficientPrivilege || e.Routine == "pg_promote") {
		return refusedPromotionError{err}
	}
	return err
}

// recordPromotionRequest records the result of a request to promote the node.
func (r *Runner) recordPromotionRequest(n *Node, err error) {
	if !errors.As(err, new(refusedPromotionError)) {
		r.requests.Run = n.Identity.Run
	}
}
