package session

import (
	"errors"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What a follower answers is held back until the first row or the end: a function that writes,
// for one, is refused only after RowDescription.

// maxReadAttempts bounds how often a read is run again.
const maxReadAttempts = 8

// readAttempts is what has become of a read so far.
type readAttempts struct {
	count           int
	failedNodes     uint64 // those that have failed it: bit 1<<ID
	followerRefused bool   // by a follower, as only the leader may run it
	connLost        bool   // with a connection. Once: whatever ends connections may be the statement itself
}

func (t *readAttempts) markFailed(node int) { t.failedNodes |= 1 << uint(node) }

// next is t for another try.
func (t *readAttempts) next() readAttempts {
	next := *t
	next.count++
	return next
}

// serveRead runs a batch that may go to a follower. It is placed on a node, gets a connection there
// that is proved to show what it must, and is run. As long as nothing of the answer has gone to
// the client, a read that has failed for the node's sake is run again elsewhere.
func (s *session) serveRead(b *batch) error {
	s.readConflicted = s.hadRecoveryConflict()
	return s.runReadAttempts(b, readAttempts{count: 1})
}

// runReadAttempts is read from a certain try on.
func (s *session) runReadAttempts(b *batch, t readAttempts) error {
	beginsTxn, entryText := b.class.Kind == route.BeginReadOnly, ""
	if beginsTxn {
		s.transcript, entryText = transcript{policy: s.policy}, s.batchTranscriptText(&b.class)
		s.attachPortalsToSteps(b)
	}
	for ; ; t.count++ {
		if t.followerRefused && s.optimistic {
			return errNeedsTransaction
		}
		r, err := s.placeBatch(b, &t)
		if err != nil {
			return err
		}
		s.tracksReads = s.shouldTrackRead(r)
		if acquired, err := s.acquireForRead(b, &r, &t); err != nil {
			return err
		} else if !acquired {
			continue
		}
		if err = s.runRead(b, &r, &t); s.prepareReadRetry(&r, &t, err) {
			continue
		}
		if err = s.finishRead(b, &r, err); beginsTxn && err == nil {
			s.recordInTranscript(entryText)
		}
		return err
	}
}

// placeBatch places a batch by the tables that it reads. A transaction may read any.
func (s *session) placeBatch(b *batch, t *readAttempts) (routeDecision, error) {
	if isReadKind(b.class.Kind) {
		s.setReadFootprint(b)
		defer s.clearReadFootprint()
	}
	return s.placeRead(t.failedNodes, t.followerRefused)
}

// setReadFootprint makes the following placements those of one batch of reads.
func (s *session) setReadFootprint(b *batch) {
	s.footprint, s.placingStatement = b.class.Footprint, true
	if !s.cycle.hasBind { // preparing a statement reads only catalogs
		s.footprint = route.Footprint{Known: true}
	}
}

// clearReadFootprint undoes setReadFootprint.
func (rs *requestState) clearReadFootprint() {
	rs.footprint, rs.placingStatement = route.Footprint{}, false
}

// acquireForRead takes a connection to where a read was placed, and makes sure that the server shows what
// it must. false: another place has to be found.
func (s *session) acquireForRead(b *batch, r *routeDecision, t *readAttempts) (acquired bool, err error) {
	var epoch uint64
	if r.onLeader {
		if epoch, err = s.ensureLeaderVisibility(&b.class); err != nil {
			return false, err
		}
	}
	conn, group, err := s.acquireConn(r.node, r.onLeader)
	switch {
	case errors.Is(err, errLeaderChanged):
		return false, nil
	case err != nil:
	case r.onLeader && (!s.bindLeaderEpoch(r.node) || s.epoch != epoch):
		group.Release(conn)
		return false, nil
	default:
		s.holdConn(conn, group, r.onLeader)
	}
	return s.verifyReadConn(r, t, err)
}

// verifyReadConn is the end of lend: the session holds the connection, or unlent says why it has got none.
func (s *session) verifyReadConn(r *routeDecision, t *readAttempts, acquireErr error) (acquired bool, err error) {
	switch {
	case acquireErr != nil:
		t.markFailed(r.node)
		return false, s.handleAcquireError(r.node, t.count, acquireErr)
	case r.onLeader:
		s.followerRead.RecordReturnToLeader()
		return true, s.checkForLostWrites() // there may be a new leader since
	}
	acquired, err = s.verifyReplayLSN(r)
	if !acquired && !r.waitOnFollower { // else it may do a little later
		t.markFailed(r.node)
	}
	return acquired, err
}

// runRead runs a read on the connection that it was lent.
func (s *session) runRead(b *batch, r *routeDecision, t *readAttempts) error {
	err := s.syncSettings(b)
	r.reason = b.class.Reason
	if b.shownVariables == nil {
		s.lastRoute = *r
	}
	if err != nil {
		return err
	}
	return s.runBatch(b, !t.followerRefused && t.count < maxReadAttempts)
}

// finishRead counts a read that is not run again, and ends it.
func (s *session) finishRead(b *batch, r *routeDecision, err error) error {
	s.loopState.counts.nodes[r.node].reads[r.level][r.why] += b.numReads
	return s.finishBatch(b, err)
}

// handleAcquireError decides what a read does when no connection to its node can be had.
func (s *session) handleAcquireError(node, attempt int, err error) error {
	v := s.srv.board.View()
	if errors.Is(err, errCancelled) || clienterr.IsCredentialLost(err) || attempt >= maxReadAttempts || node == v.Leader && !backend.Unavailable(err) {
		return clienterr.FromConnect(err)
	}
	if node == v.Leader && s.task.Sleep(leaderRetryDelay) != 0 && s.mustStopForShutdown() {
		return errProxyShuttingDown
	}
	return nil
}

// prepareReadRetry reports whether an attempt at a read has failed in a way that leaves another one,
// and readies the session for it: a follower has refused the read, its connection was lost, or
// could not be brought in line.
func (s *session) prepareReadRetry(r *routeDecision, t *readAttempts, err error) bool {
	c := &s.cycle
	switch {
	case c.retrySQLState != "" && err == nil:
		s.handleFollowerRefusal(r, t)
		return true
	case c.responseHeld && !t.followerRefused && !t.connLost && isRecoverableConnLoss(err):
		t.connLost = true
		s.srv.counters.Retries.Add(1)
	case isSettingsSyncError(err) && (!r.onLeader || c.resetsConn) && !s.cancelled: // a role, say, that it does not know yet
	default:
		return false
	}
	s.clientOut.discard(s.serverConn)
	s.discardConn()
	s.releaseServerOut()
	c.resetForRetry()
	t.markFailed(r.node)
	return true
}

// handleFollowerRefusal takes a read back that its follower has refused. What recovery has cancelled may go
// to a follower that is patient with reads. All else is taken for a write from now on.
func (s *session) handleFollowerRefusal(r *routeDecision, t *readAttempts) {
	c := &s.cycle
	s.loopState.counts.retriesBySQLState[slices.Index(followerRefusalCodes[:], c.retrySQLState)]++
	conflict := isRecoveryConflict(c.retrySQLState)
	s.clientOut.discard(s.serverConn)
	if c.readyStatus == wire.Idle && (!c.inReadOnlyBlock || c.internalStatus == wire.Idle) {
		s.releaseConn()
	} else { // it has begun a transaction
		s.discardConn()
	}
	c.resetForRetry()
	if conflict {
		s.recordRecoveryConflict()
		if t.markFailed(r.node); s.hasConflictFreeFollower(t.failedNodes) {
			return
		}
	}
	t.followerRefused = true
	if isReadKind(c.class.Kind) {
		c.class.Kind = route.Write // as far as the follower can tell
	}
}
