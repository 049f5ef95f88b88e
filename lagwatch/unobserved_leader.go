package lagwatch

import (
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Lag is measured against the leader's latest known LSN. A leader that this proxy cannot sample may
// still be committing for others, so the age of that LSN counts as lag once a health check is overdue
// (lagLimits.leaderTimeout). Two things limit that age:
//
//   - A follower that still streams from the leader knows a later LSN, because every replication
//     message carries the leader's flush LSN. The message's age comes from the servers' wall clocks,
//     so it is used only for lag and never for topology.Node.Fresh, which is a guarantee.
//   - Time does not count while no node can be committing (mayAnyNodeCommit). So followers keep
//     serving reads while the leader is stopped, and while a failover is blocked.

// unobservedLeader is what is known about the leader since its latest sample.
type unobservedLeader struct {
	node int // the node whose samples are in viewBuilder.flushHistory
	// mayHaveCommittedUntil is the latest instant at which a leader may have been committing
	// unobserved; 0 if there is none.
	mayHaveCommittedUntil topology.Instant
	// relayed continues viewBuilder.flushHistory with the LSNs that followers have reported; nil
	// if there are none.
	relayed *flushHistory
}

// upstreamReport describes the last message that a follower's WAL receiver has received.
type upstreamReport struct {
	host, port string           // the sender's address; "" if the receiver is not streaming
	end        lsn.LSN          // the end of the sender's WAL according to the message
	message    string           // the time of sending, which identifies the message
	at         topology.Instant // when the sender's WAL ended at end; 0 if the message does not show that
}

// upstreamQuery returns the sender's address, and the LSN, time and age of its last message. The
// age is counted from the earlier of the two servers' timestamps. The last column is true if that
// message raised the LSN. A receiver that has had no message yet has equal timestamps.
const upstreamQuery = `SELECT sender_host, sender_port, latest_end_lsn, last_msg_send_time,
 EXTRACT(EPOCH FROM clock_timestamp() - LEAST(last_msg_send_time, last_msg_receipt_time)),
 latest_end_time = last_msg_send_time
 FROM pg_stat_wal_receiver WHERE status = 'streaming' AND last_msg_send_time <> last_msg_receipt_time`

// refreshUpstreamReport runs upstreamQuery on a follower while the leader is not being sampled, at
// most once per Options.Interval, and stores the result in s.
func (n *nodeMonitor) refreshUpstreamReport(l *monitorConn, s *sample) error {
	o, now := n.w.currentOptions(), topology.Now()
	if s.leader || !s.timelineFromReceiver || !isLeaderUnobserved(n.w.board.View(), now, o.lagLimits().leaderTimeout) {
		s.upstream = upstreamReport{}
		return nil
	}
	if now.Since(n.upstreamQueriedAt) < o.Interval {
		return nil
	}
	n.upstreamQueriedAt = now
	row, err := l.queryRow(upstreamQuery)
	s.upstream = parseUpstreamReport(row, now, s.upstream)
	if refused := (*pgconn.PgError)(nil); errors.As(err, &refused) {
		return nil // without the report, lag grows with time
	}
	return err
}

// parseUpstreamReport parses the result of an upstreamQuery that began at the given instant. It
// returns the zero report if the row is missing or malformed.
func parseUpstreamReport(row []string, begun topology.Instant, previous upstreamReport) upstreamReport {
	if len(row) != 6 {
		return upstreamReport{}
	}
	end, badLSN := lsn.Parse(row[2])
	age, badAge := time.ParseDuration(row[4] + "s")
	if badLSN != nil || badAge != nil {
		return upstreamReport{}
	}
	r := upstreamReport{host: row[0], port: row[1], end: end, message: row[3]}
	// A keepalive carries only the LSN sent so far. That is the end of the sender's WAL if nothing
	// was sent between two messages.
	idle := previous.end == end && previous.message != r.message
	if (row[5] == "t" || idle) && age >= 0 {
		r.at = max(0, begun-topology.Instant(age))
	}
	return r
}

// isLeaderUnobserved reports whether there is no leader, or its latest sample is older than timeout.
// The second happens if the leader refuses the watcher's login. A timeout of 0 means no limit.
func isLeaderUnobserved(v *topology.View, now topology.Instant, timeout time.Duration) bool {
	return v.Leader == topology.NoLeader || timeout > 0 && now.Since(v.Nodes[v.Leader].Sampled) > timeout
}

// measureFollowerLag returns the lag of the follower that has just been sampled.
func (b *viewBuilder) measureFollowerLag(v *topology.View, r *nodeRecord) lag {
	g := b.flushHistory.measureLag(r.position.LSN, r.received)
	if len(b.flushHistory.marks) == 0 || !isLeaderUnobserved(v, r.begun, b.limits.leaderTimeout) {
		return g
	}
	u, known := &b.unobserved, &b.flushHistory
	if b.mayAnyNodeCommit(v) {
		u.mayHaveCommittedUntil = max(u.mayHaveCommittedUntil, r.begun)
	}
	if b.streamsFromLastLeader(v, r) {
		b.recordRelayedLSN(r.upstream)
	}
	if u.relayed != nil {
		known = u.relayed
		relayed := known.measureLag(r.position.LSN, r.received)
		g.bytes, g.time = relayed.bytes, relayed.time
	}
	if age := u.mayHaveCommittedUntil.Since(known.latest.at); age > b.limits.leaderTimeout && g.time != topology.LagUnknown {
		g.time, g.assumed = g.time+age, age
	}
	return g
}

// recordRelayedLSN records the leader's LSN from a follower's report, if that is the latest news.
func (b *viewBuilder) recordRelayedLSN(report upstreamReport) {
	h := b.unobserved.relayed
	if h == nil {
		h = &b.flushHistory
	}
	if report.at <= h.latest.at || report.end < h.latest.lsn {
		return
	}
	if h == &b.flushHistory {
		h = &flushHistory{markInterval: h.markInterval, marks: slices.Clone(h.marks), recent: slices.Clone(h.recent)}
	}
	h.recordFlushLSN(report.at, report.end)
	b.unobserved.relayed = h
}

// streamsFromLastLeader reports whether a follower streams directly from the node that was last
// sampled as the leader, and nothing shows that this node has been replaced. Messages from any other
// sender say nothing about the leader.
func (b *viewBuilder) streamsFromLastLeader(v *topology.View, r *nodeRecord) bool {
	id, timeline := b.unobserved.node, v.TimelineNumber(v.History.Timeline)
	if leader := &b.nodes[id]; !r.up || r.upstream.host == "" || !leader.leader || leader.removed {
		return false
	}
	if r.position.Timeline != timeline || b.highestTimeline > timeline || b.ruling != nil && b.ruling.Timeline > timeline {
		return false
	}
	return r.upstream.isFrom(&v.Nodes[id])
}

// isFrom reports whether the sender's address is that of the node.
func (r *upstreamReport) isFrom(n *topology.Node) bool {
	name, host, port, err := servers.SplitAddress(n.Address)
	return err == nil && (r.host == name || r.host == host) && (r.port == port || r.port == strconv.Itoa(n.Port))
}

// mayAnyNodeCommit reports whether some node may be committing transactions as the leader. It is
// false only if every node is a follower, a superseded leader, stopped, or the leader that the
// proxies have agreed to stop writing to.
func (b *viewBuilder) mayAnyNodeCommit(v *topology.View) bool {
	for i := range b.nodes {
		switch r := &b.nodes[i]; {
		case r.removed:
		case r.up && r.leader:
			if r.system == v.System && r.position.Timeline >= b.highestTimeline {
				return true
			}
		case b.ruling != nil && b.ruling.Leader == "" && i == b.unobserved.node: // fenced for a failover
		case r.up:
			// A firewall can refuse connections in the name of a leader that is still running.
			if b.streamsFromLastLeader(v, r) && (b.ruling == nil || b.ruling.Leader != "") {
				return true
			}
		case r.refusedAt == 0 && !r.rejecting:
			return true
		}
	}
	return false
}
