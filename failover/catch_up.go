package failover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// Health and priority must never cost data, so only a follower with the highest receive LSN is
// promoted. A preferred candidate that has less WAL first streams the rest from the follower that
// has the most. This file calls that follower the source.

// findCatchUpSource returns the follower with the highest receive LSN, whether or not it may be
// promoted, or nil. In a tie it returns the healthiest one.
func (in *Input) findCatchUpSource() (source *Node) {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !in.hasUsableWAL(n) {
			continue
		}
		if source == nil || cmp.Or(cmp.Compare(source.Received, n.Received), in.comparePreference(n, source)) < 0 {
			source = n
		}
	}
	return source
}

// planCatchUpAndChoice returns the Step that records the best candidate as the target if it has all
// of the source's WAL, and otherwise makes it catch up. A candidate that fails to catch up in time
// is passed over.
func (in *Input) planCatchUpAndChoice(candidates []*Node, source *Node, lostBytes uint64) Step {
	bestHealth, _ := in.assessCandidate(candidates[0])
	for _, n := range candidates {
		if h, _ := in.assessCandidate(n); h == wouldCrash && h > bestHealth {
			break // a promotion would crash it, and then no other follower could get its WAL
		}
		if in.hasFailedToCatchUp(n, source) {
			continue
		}
		if in.needsCatchUp(n, source) {
			return in.planCatchUp(n, source)
		}
		for i := range in.Nodes {
			if o := &in.Nodes[i]; o.isReachable() && o.CatchUpFrom != "" && o.Refused[StopReceiver] == "" {
				return Step{Do: StopReceiver, Phase: Measure, Node: o.Address, Why: "stopping the WAL receiver to get a final LSN"}
			}
		}
		return in.planSavePromotionTarget(n, lostBytes)
	}
	// There is no safe choice, so the candidates keep trying without a time limit.
	best := candidates[0]
	s := in.newBlockedStep("%s has the most WAL but %s, and %s has not received the missing %d bytes from it: %s",
		source.Address, in.explainUnsuitableSource(source), best.Address, bytesBehind(source.Received, best.Received),
		cmp.Or(in.explainNoCatchUp(best), "check the logs of both servers"))
	for _, n := range candidates {
		if n.Received < source.Received && n.CatchUpFrom != source.Address && in.explainNoCatchUp(n) == "" {
			s.Do, s.Node, s.To = CatchUp, n.Address, source.Address
			break
		}
	}
	return s
}

func (in *Input) explainUnsuitableSource(source *Node) string {
	if !in.isPromotable(source) {
		return "cannot be promoted (" + in.explainUnpromotableNode(source) + ")"
	}
	_, why := in.assessCandidate(source)
	return why
}

// explainNoCatchUp returns why n cannot or must not stream from the source, or "".
func (in *Input) explainNoCatchUp(n *Node) string {
	if in.canReadRivalsHistory(n) {
		return "it " + rivalsHistoryProblem
	}
	return n.Refused[CatchUp]
}

// needsCatchUp reports whether n lacks WAL of the source that a promotion would keep. A returned leader may lack only
// the record that its crash left incomplete. It may also be unable to stream, if it has never had a primary_conninfo.
func (in *Input) needsCatchUp(n, source *Node) bool {
	replayHasEnded := !source.isReplayHeld() && !source.Restoring && in.hasReplayStopped(source)
	return n.Received < source.Received && !(in.isBackWithFlushedWAL(n) && n.Replayed == source.Replayed && replayHasEnded)
}

// hasFailedToCatchUp reports whether n lacks some of the source's WAL, and may not stream it, is not streaming
// after Timeout, or has not finished after Drain.
func (in *Input) hasFailedToCatchUp(n, source *Node) bool {
	began, ok := in.Decree.Change.CatchUps[n.Address]
	// The start time may come from another proxy's clock. A wrong result only shortens the attempt.
	elapsed := (time.Duration(in.Wall-began) * time.Millisecond).Abs()
	streaming := n.Streaming && n.CatchUpFrom == source.Address
	overdue := ok && (elapsed >= in.Drain || elapsed >= in.Timeout && !streaming)
	return in.needsCatchUp(n, source) && (overdue || in.explainNoCatchUp(n) != "")
}

// planCatchUp returns the next Step that makes n stream from the source.
func (in *Input) planCatchUp(n, source *Node) Step {
	why := fmt.Sprintf("%s must first receive %d bytes of WAL from %s", n.Address, bytesBehind(source.Received, n.Received), source.Address)
	if _, began := in.Decree.Change.CatchUps[n.Address]; !began {
		c := *in.Decree.Change
		c.CatchUps = map[string]int64{n.Address: in.Wall}
		maps.Copy(c.CatchUps, in.Decree.Change.CatchUps)
		s := in.newLeaderRecordStep(CatchingUp, "", in.Decree.Timeline, &c, "%s", why)
		s.Node = n.Address
		return s
	}
	if n.CatchUpFrom != source.Address {
		return Step{Do: CatchUp, Phase: CatchingUp, Node: n.Address, To: source.Address, Why: why}
	}
	return Step{Phase: CatchingUp, Node: n.Address, Why: why}
}

// isCatchingUp reports whether the failover in progress has made n stream from another follower.
func (in *Input) isCatchingUp(n *Node) bool {
	_, began := in.Decree.Change.CatchUps[n.Address]
	return began && n.CatchUpFrom != "" && n.Seen >= in.Since && !n.Unread
}

// startCatchUp makes the follower that conn is connected to stream from the follower at source.
func (r *Runner) startCatchUp(ctx context.Context, conn *pgx.Conn, source string) error {
	if err := r.ensureSlotOnLeader(ctx, conn, source); err != nil {
		return fmt.Errorf("could not create a replication slot on %s: %w", source, err)
	}
	return editPrimaryConninfo(ctx, conn, func(c pgops.Conninfo) (pgops.Conninfo, error) { return c.WithCatchUpSource(source) })
}
