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

// maxTries bounds how often a read is run again.
const maxTries = 8

// tries is what has become of a read so far.
type tries struct {
	count   int
	nodes   uint64 // those that have failed it: bit 1<<ID
	refused bool   // by a follower, as only the leader may run it
	lost    bool   // with a connection. Once: whatever ends connections may be the statement itself
}

func (t *tries) failed(node int) { t.nodes |= 1 << uint(node) }

// next is t for another try.
func (t *tries) next() tries {
	next := *t
	next.count++
	return next
}

// read runs a batch that may go to a follower. It is placed on a node, gets a connection there
// that is proved to show what it must, and is run. As long as nothing of the answer has gone to
// the client, a read that has failed for the node's sake is run again elsewhere.
func (s *session) read(b *batch) error {
	s.conflicted = s.conflictedBefore()
	return s.readFrom(b, tries{count: 1})
}

// readFrom is read from a certain try on.
func (s *session) readFrom(b *batch, t tries) error {
	begins, text := b.class.Kind == route.BeginReadOnly, ""
	if begins {
		s.transcript, text = transcript{policy: s.policy}, s.entryFor(&b.class)
		s.watchPortals(b)
	}
	for ; ; t.count++ {
		if t.refused && s.optimistic {
			return errNeedsTransaction
		}
		r, err := s.placeBatch(b, &t)
		if err != nil {
			return err
		}
		s.remembersReads = s.remembers(r)
		if lent, err := s.lend(b, &r, &t); err != nil {
			return err
		} else if !lent {
			continue
		}
		if err = s.runRead(b, &r, &t); s.runsAgain(&r, &t, err) {
			continue
		}
		if err = s.finishRead(b, &r, err); begins && err == nil {
			s.record(text)
		}
		return err
	}
}

// placeBatch places a batch by the tables that it reads. A transaction may read any.
func (s *session) placeBatch(b *batch, t *tries) (routing, error) {
	if reads(b.class.Kind) {
		s.placeByTables(b)
		defer s.placeByDatabase()
	}
	return s.place(t.nodes, t.refused)
}

// placeByTables makes the following placements those of one batch of reads.
func (s *session) placeByTables(b *batch) {
	s.footprint, s.placesStatement = b.class.Footprint, true
	if !s.cycle.binds { // preparing a statement reads only catalogs
		s.footprint = route.Footprint{Known: true}
	}
}

// placeByDatabase undoes placeByTables.
func (d *desk) placeByDatabase() { d.footprint, d.placesStatement = route.Footprint{}, false }

// lend takes a connection to where a read was placed, and makes sure that the server shows what
// it must. false: another place has to be found.
func (s *session) lend(b *batch, r *routing, t *tries) (lent bool, err error) {
	var epoch uint64
	if r.leader {
		if epoch, err = s.overtake(&b.class); err != nil {
			return false, err
		}
	}
	conn, group, err := s.borrow(r.node, r.leader)
	switch {
	case errors.Is(err, errDeposed):
		return false, nil
	case err != nil:
	case r.leader && (!s.authorize(r.node) || s.epoch != epoch):
		group.Release(conn)
		return false, nil
	default:
		s.hold(conn, group, r.leader)
	}
	return s.checkLoan(r, t, err)
}

// checkLoan is the end of lend: the session holds the connection, or unlent says why it has got none.
func (s *session) checkLoan(r *routing, t *tries, unlent error) (lent bool, err error) {
	switch {
	case unlent != nil:
		t.failed(r.node)
		return false, s.passOver(r.node, t.count, unlent)
	case r.leader:
		s.sight.Overtaken()
		return true, s.checkToken() // there may be a new leader since
	}
	lent, err = s.assure(r)
	if !lent && !r.waits { // else it may do a little later
		t.failed(r.node)
	}
	return lent, err
}

// runRead runs a read on the connection that it was lent.
func (s *session) runRead(b *batch, r *routing, t *tries) error {
	err := s.align(b)
	r.reason = b.class.Reason
	if b.shows == nil {
		s.routed = *r
	}
	if err != nil {
		return err
	}
	return s.attempt(b, !t.refused && t.count < maxTries)
}

// finishRead counts a read that is not run again, and ends it.
func (s *session) finishRead(b *batch, r *routing, err error) error {
	s.peers.counts.nodes[r.node].reads[r.level][r.why] += b.reads
	return s.finishOn(b, err)
}

// passOver decides what a read does when no connection to its node can be had.
func (s *session) passOver(node, try int, err error) error {
	v := s.srv.board.View()
	if errors.Is(err, errCancelled) || clienterr.IsCredentialLost(err) || try >= maxTries || node == v.Leader && !backend.Unavailable(err) {
		return clienterr.FromConnect(err)
	}
	if node == v.Leader && s.task.Sleep(leaderPause) != 0 && s.quits() {
		return errClosed
	}
	return nil
}

// runsAgain reports whether an attempt at a read has failed in a way that leaves another one,
// and readies the session for it: a follower has refused the read, its connection was lost, or
// could not be brought in line.
func (s *session) runsAgain(r *routing, t *tries, err error) bool {
	c := &s.cycle
	switch {
	case c.refusal != "" && err == nil:
		s.takeBack(r, t)
		return true
	case c.keptBack && !t.refused && !t.lost && isLoss(err):
		t.lost = true
		s.srv.counters.Retries.Add(1)
	case isMisfit(err) && (!r.leader || c.resets) && !s.cancelled: // a role, say, that it does not know yet
	default:
		return false
	}
	s.out.discard(s.conn)
	s.destroy()
	s.dropUp()
	c.rewind()
	t.failed(r.node)
	return true
}

// takeBack takes a read back that its follower has refused. What recovery has cancelled may go
// to a follower that is patient with reads. All else is taken for a write from now on.
func (s *session) takeBack(r *routing, t *tries) {
	c := &s.cycle
	s.peers.counts.reruns[slices.Index(refusals[:], c.refusal)]++
	conflict := isRecoveryConflict(c.refusal)
	s.out.discard(s.conn)
	if c.ready == wire.Idle && (!c.inReadOnlyBlock || c.askedReady == wire.Idle) {
		s.release()
	} else { // it has begun a transaction
		s.destroy()
	}
	c.rewind()
	if conflict {
		s.noteConflict()
		if t.failed(r.node); s.hasPatient(t.nodes) {
			return
		}
	}
	t.refused = true
	if reads(c.class.Kind) {
		c.class.Kind = route.Write // as far as the follower can tell
	}
}
