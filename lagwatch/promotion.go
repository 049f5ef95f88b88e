package lagwatch

import (
	"cmp"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A monitoring role that cannot read timeline history files can still learn where the leader's
// timeline T began, from facts that every role may query:
//
//   - After a promotion, pg_last_wal_replay_lsn() keeps the end of the last replayed record, which
//     is where T begins. Crash recovery sets that value too, but starts no timeline. The two cases
//     differ in pg_last_wal_receive_lsn(), which is null unless the server has been a streaming
//     standby since its shared memory was last initialized.
//   - The parent of T is lower than T, and a running standby never returns to a lower timeline. So
//     the parent is T-1 if T is 2, or if the server was seen as a follower on T-1 and has not
//     restarted since.
//
// In any other case the history stays unknown. A lower bound of the switch point is not used,
// because commits that survived the failover would then be treated as lost (see View.Kept).

// promotionQuery returns the LSN at which a leader was promoted, or no row if the server has not
// been promoted since it started.
const promotionQuery = `SELECT pg_last_wal_replay_lsn() WHERE pg_last_wal_receive_lsn() IS NOT NULL AND NOT pg_is_in_recovery()`

// queryPromotionLSN returns the LSN at which the leader's timeline began, or 0 if the server does
// not report it. It returns an error only if the connection fails.
func (l *monitorConn) queryPromotionLSN() (lsn.LSN, error) {
	row, err := l.queryRow(promotionQuery)
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok && refused.SeverityUnlocalized == "ERROR" {
		return 0, nil
	}
	if err != nil || len(row) != 1 || row[0] == "" {
		return 0, err
	}
	return lsn.Parse(row[0])
}

// inferTimelineHistory derives the history of a leader's timeline without its history file, by the rules at
// the top of this file. The argument promotedAt is the LSN of the promotion, and followed is the
// highest timeline on which the server was seen as a follower since it started. The argument
// previous supplies the older ancestors if it is the history of the parent timeline.
func inferTimelineHistory(timeline uint32, promotedAt lsn.LSN, followed uint32, previous lsn.History) lsn.History {
	h, parent := lsn.History{Timeline: timeline}, max(followed, 1)
	if promotedAt == 0 || timeline != parent+1 {
		return h
	}
	if previous.Timeline == parent {
		for _, a := range previous.Ancestors { // the server may have been promoted before it replayed up to the parent timeline
			h.Ancestors = append(h.Ancestors, lsn.Switch{Timeline: a.Timeline, End: min(a.End, promotedAt)})
		}
	}
	h.Ancestors = append(h.Ancestors, lsn.Switch{Timeline: parent, End: promotedAt})
	return h
}

// historySource identifies the leader whose history was inferred. It is zero if the View's history
// comes from a history file.
type historySource struct {
	node       int
	run        int64
	promotedAt lsn.LSN
}

func (s historySource) isInferred() bool { return s != historySource{} }

// isSameServer reports whether other is the same server as s, possibly after a restart. Two servers
// that were promoted independently can have the same timeline ID and different switch points.
func (s historySource) isSameServer(other historySource) bool {
	if other.promotedAt != 0 {
		return other.promotedAt == s.promotedAt
	}
	return other.node == s.node || other.run == s.run
}

// updateTimelineHistory writes the leader's timeline history into v. A known history of the same timeline
// is kept even if it cannot be determined again over a new connection.
func (b *viewBuilder) updateTimelineHistory(v *topology.View) {
	leader := &b.nodes[v.Leader]
	source := historySource{v.Leader, leader.run, leader.promotedAt}
	previous := v.NumberedHistory()
	next := previous
	switch timeline := leader.history.Timeline; {
	case leader.history.Known():
		next, b.historySource = leader.history, historySource{}
	case timeline != previous.Timeline, b.historySource.isInferred() && !b.historySource.isSameServer(source):
		next, b.historySource = inferTimelineHistory(timeline, leader.promotedAt, leader.followedTimeline, previous), source
	}
	reused := uint32(0)
	// One run of a server has one history, however it was learned. Inferred ancestors prove no conflict.
	if (!leader.hasLed(next.Timeline) || leader.run != b.historyRun) && (leader.history.Known() || next.Timeline == previous.Timeline) {
		reused = findReusedTimeline(previous, next, leader)
	}
	// A server that has missed a failover is promoted until its number is new, so the reused one is an ancestor.
	if own := leader.ownTimeline; own != 0 && own <= previous.Timeline && own < next.Timeline {
		reused = min(own, cmp.Or(reused, own))
	}
	b.historyRun = leader.run
	v.SetHistory(next, reused, leader.begun)
	b.recordLeadership(v, reused)
}

// recordFollowedTimeline tracks the highest timeline on which the server has been a follower since
// it started. Call it before the new health check result s replaces the previous result.
func (r *nodeRecord) recordFollowedTimeline(s *sample) {
	if s.run != r.run {
		r.followedTimeline = 0
	}
	if !s.leader {
		r.followedTimeline, r.wasFollower = max(r.followedTimeline, s.position.Timeline), true
	}
}
