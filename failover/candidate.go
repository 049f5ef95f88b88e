package failover

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/topology"
)

// NeverPromote is the priority of a node that the proxies never promote.
const NeverPromote = -1

// health grades a candidate for promotion. A lower value is better.
type health uint8

const (
	healthy    health = iota
	doubtful          // it restarted recently, its replay is stalled, or it refused ALTER SYSTEM
	crashing          // it restarted more than once, or cannot catch up
	lacksWAL          // it is the former leader, and behind a follower: it crashed inside a record, or was restored
	wouldCrash        // a promotion would crash it
)

// How long restarts count against a candidate, as multiples of Settings.Timeout. With the default
// timeout, these are one minute and five minutes.
const (
	singleRestartTimeouts   = 20
	repeatedRestartTimeouts = 100
)

// maxStalledBacklog is the amount of WAL that may stay unreplayed without counting as a stall. The
// received WAL may end in a partial record, which cannot be replayed.
const maxStalledBacklog = 16 << 20

// assessCandidate returns the follower's health and, unless it is healthy, the reason.
func (in *Input) assessCandidate(n *Node) (health, string) {
	restartedWithin := func(i int, timeouts time.Duration) bool {
		return n.Restarts[i] != 0 && in.Now.Since(n.Restarts[i]) < timeouts*in.Timeout
	}
	// Normal restarts do not justify a loss of slots. The signs of a crash are a start by the agent, and a failed promotion.
	keepsCrashing := n.lastResumed != 0 && in.Now.Since(n.lastResumed) < singleRestartTimeouts*in.Timeout || in.Decree.Change.Covered != 0
	switch {
	case strings.Contains(n.Refused[StopReceiver], "SQLSTATE 53100"): // disk_full
		return wouldCrash, "has a full disk"
	case in.explainLimitPause(n) != "":
		return wouldCrash, in.explainLimitPause(n)
	case n.Address == in.Decree.Change.Old && in.isBehindAFollower(n) && !in.isNeededForItsSlots(n):
		return lacksWAL, "lacks WAL that it had sent as the leader"
	case n.insideRecord:
		return crashing, "waits inside a WAL record, and cannot catch up"
	case restartedWithin(1, repeatedRestartTimeouts) && (keepsCrashing || !in.isNeededForItsSlots(n)):
		return crashing, "has crashed or restarted repeatedly"
	case restartedWithin(0, singleRestartTimeouts) && n.Address != in.Decree.Change.Old: // the former leader had to restart to become a follower
		return doubtful, "has crashed or restarted recently"
	case n.Refused[StopReceiver] != "":
		return doubtful, "refused ALTER SYSTEM"
	case n.isReplayStalled(in.Timeout):
		return doubtful, "has stopped replaying WAL"
	}
	return healthy, ""
}

// isBehindAFollower reports whether another follower has received or replayed more WAL than n.
func (in *Input) isBehindAFollower(n *Node) bool {
	return slices.ContainsFunc(in.Nodes, func(o Node) bool { return in.hasUsableWAL(&o) && (o.Received > n.Received || o.Replayed > n.Replayed) })
}

// isReplayStalled reports whether the follower has replayed nothing for the given time, although it
// has WAL to replay. Replay that an operator has paused or delayed does not count.
func (n *Node) isReplayStalled(limit time.Duration) bool {
	if n.Stalled == 0 || n.Seen.Since(n.Stalled) < limit {
		return false
	}
	return n.Still >= n.Stalled+topology.Instant(limit) || bytesBehind(n.Received, n.Replayed) > maxStalledBacklog
}

// updateHealthSigns sets the fields Restarts and Stalled from the node's previous state.
func (n *Node) updateHealthSigns(was *Node) {
	n.Restarts = was.Restarts
	crashed := n.Initialized != 0 && was.Initialized != 0 && n.Initialized != was.Initialized
	if was.Seen != 0 && (crashed || n.Identity.Run != was.Identity.Run) {
		n.Restarts = [2]topology.Instant{n.Seen, was.Restarts[0]}
	}
	switch {
	case !n.Follower || n.isReplayHeldOnPurpose() || n.Replayed >= n.Received:
		n.Stalled = 0
	case was.Stalled != 0 && n.Replayed == was.Replayed:
		n.Stalled = was.Stalled
	default:
		n.Stalled = n.Seen
	}
}

// queryInitializationTime returns the start time of the server's checkpointer in Unix microseconds,
// or 0 if the role may not read it. After a backend has crashed, PostgreSQL restarts all its
// processes except the postmaster, so pg_postmaster_start_time does not change. A crash ends every
// connection, so one query per connection is enough.
func queryInitializationTime(ctx context.Context, conn *pgx.Conn) (micros int64, err error) {
	err = conn.QueryRow(ctx, `SELECT COALESCE(min(EXTRACT(EPOCH FROM backend_start) * 1000000), 0)::bigint
 FROM pg_stat_activity WHERE backend_type = 'checkpointer'`).Scan(&micros)
	return micros, err
}

// comparePreference orders two candidates by health, the former leader's slots, priority and failover slots, the better
// one first. In mode Observe all candidates are equal, because the proxy cannot make one of them catch up.
func (in *Input) comparePreference(a, b *Node) int {
	if in.Mode == Observe {
		return 0
	}
	healthA, _ := in.assessCandidate(a)
	healthB, _ := in.assessCandidate(b)
	return cmp.Or(
		cmp.Compare(healthA, healthB),
		trueFirst(in.isNeededForItsSlots(a), in.isNeededForItsSlots(b)),
		cmp.Compare(b.Priority, a.Priority),
		cmp.Compare(in.countFailoverSlots(b), in.countFailoverSlots(a)),
	)
}

// rankCandidates returns the promotable nodes, the best one first. That is the target of an unfinished
// switchover, whose slots were checked. Then come comparePreference, the highest receive LSN, being the
// former leader, being a synchronous standby, having no apply delay, and the highest replay LSN.
func (in *Input) rankCandidates() []*Node {
	c := in.Decree.Change
	var synchronous []string
	if in.Sync {
		synchronous = in.latestSyncReplicationState(c).Now
	}
	var all []*Node
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.isPromotable(n) {
			all = append(all, n)
		}
	}
	isWanted := func(n *Node) bool {
		grade, _ := in.assessCandidate(n)
		return n.Address == c.Want && grade != wouldCrash && !n.isReplayStalled(in.Timeout)
	}
	slices.SortStableFunc(all, func(a, b *Node) int {
		return cmp.Or(
			trueFirst(isWanted(a), isWanted(b)),
			in.comparePreference(a, b),
			cmp.Compare(b.Received, a.Received),
			trueFirst(a.Address == c.Old, b.Address == c.Old),
			trueFirst(containsFold(synchronous, a.Name), containsFold(synchronous, b.Name)),
			trueFirst(!a.Delayed, !b.Delayed),
			cmp.Compare(b.Replayed, a.Replayed),
		)
	})
	return all
}

// trueFirst is a comparison function that sorts true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// describeUnhealthyCandidates lists the candidates that are in worse health than the target, each
// with the reason.
func (in *Input) describeUnhealthyCandidates(target *Node) string {
	if in.Mode == Observe {
		return ""
	}
	limit, _ := in.assessCandidate(target)
	var all []string
	for _, n := range in.rankCandidates() {
		if h, why := in.assessCandidate(n); h > limit {
			all = append(all, n.Address+" is passed over because it "+why)
		}
	}
	return strings.Join(all, "; ")
}

// assignPriorities sets Node.Priority from the current configuration.
func (r *Runner) assignPriorities(nodes []Node) {
	if r.o.Priority == nil {
		return
	}
	for i := range nodes {
		nodes[i].Priority = r.o.Priority(nodes[i].Address)
	}
}
