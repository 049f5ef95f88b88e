package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Since PostgreSQL 19, a follower can wait for an LSN itself (WAIT FOR LSN). A read after the
// session's own write then runs as early as possible, without a health check of the follower. This
// costs one statement per read, whereas one health check serves all waiting reads, so it is used
// only when a single session is waiting.
//
// The server compares LSNs regardless of timeline, and shows its timeline only to monitoring roles.
// The proxy relies on timing instead: the leader acknowledged the write a moment ago, and no
// follower can switch to a new leader that quickly.

// commitRecord describes the session's last commit, for use with WAIT FOR LSN.
type commitRecord struct {
	position lsn.Position
	sentAt   topology.Instant // when the write was sent to the leader, which is earlier than the leader's acknowledgement
}

const (
	// minPromotionTime is a lower bound on the time needed to promote one follower and repoint
	// another to it. That takes about 40 ms on loopback, not counting failure detection.
	minPromotionTime = 10 * time.Millisecond
	// waitForLSNTimeout is the timeout of a WAIT FOR LSN command. It is half of minPromotionTime. A
	// read that must wait longer may be waiting for WAL that the leader has not flushed, so the
	// proxy may have to force a flush.
	waitForLSNTimeout = "5ms"
	// concurrentWaitWindow is the interval within which two sessions' waits for a follower count as
	// concurrent, so that one health check of the follower can serve both.
	concurrentWaitWindow = 2 * time.Millisecond
)

// waitTracker detects whether several sessions of an event loop are waiting for followers at the
// same time.
type waitTracker struct {
	lastSessionID uint64           // the session that most recently began to wait
	lastWaitAt    topology.Instant // when the most recent wait began
	lastOverlapAt topology.Instant // when the waits of two sessions last overlapped
}

// recordWaitAndCheckAlone records that session s begins to wait for a follower. It returns true if no two
// sessions have recently waited at the same time.
func (c *waitTracker) recordWaitAndCheckAlone(s *session) bool {
	now := topology.Now()
	if c.lastSessionID != s.id && now.Since(c.lastWaitAt) < concurrentWaitWindow {
		c.lastOverlapAt = now
	}
	c.lastSessionID, c.lastWaitAt = s.id, now
	return now.Since(c.lastOverlapAt) > minPromotionTime
}

// isRecent reports whether the commit is so recent that every follower must still be on the
// timeline of the leader that acknowledged it.
func (c *commitRecord) isRecent(v *topology.View) bool {
	return c.position.Timeline == v.History.Timeline && v.Leader != topology.NoLeader && topology.Now().Since(c.sentAt) < minPromotionTime
}

// pickWaitForLSNNode returns the follower on which to run WAIT FOR LSN for the read. It returns
// noNode if the read should instead wait until a health check shows that a follower has caught up.
func (s *session) pickWaitForLSNNode(v *topology.View, req placement.Ask) int {
	if s.serverConn != nil { // a transaction is waiting for the follower that it already uses
		return noNode
	}
	if req.Need != s.lastCommit.position || s.tokenState.PendingNode() != noNode || !s.lastCommit.isRecent(v) ||
		s.policy.Budget() < minPromotionTime || !s.loopState.waitTracker.recordWaitAndCheckAlone(s) {
		return noNode
	}
	req.Need = lsn.Position{}
	if d := placement.Pick(v, req); !d.Wait && v.Nodes[d.Node].Waits { // d.Node is valid, because the caller has already found a usable follower
		return d.Node
	}
	return noNode
}

// runWaitForLSN runs WAIT FOR LSN on the held connection, and reports whether the follower reached
// the required position. If not, the session no longer holds the connection.
func (s *session) runWaitForLSN(r *routeDecision) bool {
	start := topology.Now()
	var status string
	err := s.runInternalQueries(func() (err error) {
		status, err = s.queryValue("WAIT FOR LSN '" + s.requiredPos.LSN.String() + "' WITH (TIMEOUT '" + waitForLSNTimeout + "', NO_THROW)")
		return err
	})
	r.waited = topology.Now().Since(start)
	s.loopState.counts.followerWaits.observe(r.waited)
	switch {
	case err != nil:
		s.discardConn()
	case status == "success" && s.lastCommit.isRecent(s.srv.board.View()):
		s.serverConn.Floor = s.requiredPos
		return true
	default:
		s.releaseConn()
	}
	s.lastCommit = commitRecord{} // the next attempt waits for a health check instead of using WAIT FOR LSN
	return false
}
