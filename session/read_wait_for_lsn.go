package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// From PostgreSQL 19 on a follower can be told to wait for a position (WAIT FOR LSN). A read
// behind a write of its own session then goes out the moment it may, and the follower need
// not be sampled for it. But that takes a statement for each read, where samples serve all who
// wait: so it is done only by who waits alone.
//
// The server compares numbers, whatever timeline they are on. Which one it follows it tells
// only its monitors. What shows that it has not left the leader's is time: the leader has
// acknowledged the write a moment ago, and no follower can follow another one so soon.

// commitRecord is the session's last write, as far as it may be waited for like that.
type commitRecord struct {
	position lsn.Position
	sentAt   topology.Instant // before the leader has acknowledged it
}

const (
	// minPromotionTime is less than it takes to promote a follower and to have another one follow it:
	// some 40 ms on loopback, without the time to find out that it must be.
	minPromotionTime = 10 * time.Millisecond
	// waitForLSNTimeout is half of that: what takes longer may be for the watcher to hasten.
	waitForLSNTimeout = "5ms"
	// concurrentWaitWindow is how soon one after the other reads wait that samples can serve at once.
	concurrentWaitWindow = 2 * time.Millisecond
)

// waitTracker is who waits for followers.
type waitTracker struct {
	lastSessionID uint64           // the session that has begun to, by its serial
	lastWaitAt    topology.Instant // when
	lastOverlapAt topology.Instant // when two did together last
}

// recordWaitIsAlone notes that a session begins to wait, and reports whether no others do these days.
func (c *waitTracker) recordWaitIsAlone(s *session) bool {
	now := topology.Now()
	if c.lastSessionID != s.id && now.Since(c.lastWaitAt) < concurrentWaitWindow {
		c.lastOverlapAt = now
	}
	c.lastSessionID, c.lastWaitAt = s.id, now
	return now.Since(c.lastOverlapAt) > minPromotionTime
}

// isRecent reports whether the follower can still be trusted to follow the leader that has
// acknowledged the write.
func (c *commitRecord) isRecent(v *topology.View) bool {
	return c.position.Timeline == v.History.Timeline && v.Leader != topology.NoLeader && topology.Now().Since(c.sentAt) < minPromotionTime
}

// pickWaitForLSNNode returns the follower that is to be asked to wait for what a read needs, or noNode
// if samples are to tell.
func (s *session) pickWaitForLSNNode(v *topology.View, req placement.Ask) int {
	if s.serverConn != nil { // a transaction asks for more of the follower that it is on: no connection is lent
		return noNode
	}
	if req.Need != s.lastCommit.position || s.tokenState.PendingNode() != noNode || !s.lastCommit.isRecent(v) ||
		s.policy.Budget() < minPromotionTime || !s.loopState.waitTracker.recordWaitIsAlone(s) {
		return noNode
	}
	req.Need = lsn.Position{}
	if d := placement.Pick(v, req); !d.Wait && v.Nodes[d.Node].Waits { // a follower: there are some
		return d.Node
	}
	return noNode
}

// runWaitForLSN has the follower at the other end of the held connection wait for what the read
// needs, and reports whether it has that. If not, it gives the connection back.
func (s *session) runWaitForLSN(r *routeDecision) bool {
	start := topology.Now()
	var status string
	err := s.queryQuietly(func() (err error) {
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
	s.lastCommit = commitRecord{} // it takes longer, or cannot be told: samples will tell
	return false
}
