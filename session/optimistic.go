package session

import (
	"encoding/binary"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// An optimistic transaction (placement.Policy.Optimistic) begins on a follower, in the
// hope that it will only read. At READ COMMITTED each statement sees what was
// committed before it, so nothing holds a transaction to a server as long as it has
// only read: with the first statement that is not a read, or that cannot be
// told to mean the same there, it is ended on the follower and goes on
// on the leader, in a transaction begun alike that shows all that was seen
// (overtake). If the follower is lost, it goes on there, too.
//
// What the transaction writes may depend on what it has read. So each of its reads must see every
// commit before it, as on the leader, whatever the session's level: otherwise updates would be lost.

// mayBeOptimistic reports whether a batch begins an optimistic transaction.
func (s *session) mayBeOptimistic(b *batch) bool { return !s.policy.Advise && s.wouldBeOptimistic(b) }

// wouldBeOptimistic is mayBeOptimistic, were it not for a dry run.
func (s *session) wouldBeOptimistic(b *batch) bool {
	return s.policy.Optimistic && !s.readOnly && b.class.Kind == route.Begin && b.class.Plain && !b.mixed && !s.serializable && s.mode == ModeTransaction && s.ignoresOthers()
}

// ignoresOthers reports whether reads need not see what others have committed: else
// that would count with each statement of a transaction anew.
func (p *promises) ignoresOthers() bool {
	switch p.policy.Level {
	case placement.LevelSession, placement.LevelBounded, placement.LevelEventual:
		return true
	}
	return false
}

// beginOptimistic begins a transaction on a follower that covers what the session has seen,
// whatever else its level allows: what is written may rest on what is read.
func (s *session) beginOptimistic(b *batch) error {
	was, p := s.policy, *s.policy
	p.Level, p.Spent, p.NoFollower = placement.LevelSession, placement.FallLeader, placement.FallLeader
	s.policy = &p
	defer func() { s.policy = was }()
	err := s.read(b)
	if err != nil || s.conn == nil || s.onLeader || s.status != wire.InTx {
		return err
	}
	s.optimistic = true
	switch string(s.cycle.value) { // SHOW transaction_isolation, by attempt
	case "read committed", "read uncommitted":
		return nil
	}
	s.endOnFollower()
	return nil
}

// serveOptimistic runs a batch of an optimistic transaction: on the follower, or it takes the
// transaction to the leader.
func (s *session) serveOptimistic(b *batch) error {
	if s.conn != nil {
		s.conn.Net.OnReady(nil)
		stays := s.mayStay(b)
		if stays && s.status != wire.Failed && s.cycle.binds && reads(b.class.Kind) {
			var err error
			if stays, err = s.followerIsCurrent(); err != nil {
				return err
			}
		}
		if stays {
			node, note := s.conn.Node, s.entryFor(&b.class)
			s.watchPortals(b)
			s.runsHere(b, placement.WhyBound)
			err := s.attempt(b, true)
			switch {
			case s.cycle.refusal != "" && err == nil:
				s.peers.counts.reruns[slices.Index(refusals[:], s.cycle.refusal)]++
				s.out.discard(s.conn)
			case s.cycle.keptBack && isLoss(err):
				s.srv.metrics.retries.Add(1)
				s.out.discard(s.conn)
				s.dropUp()
				s.destroy()
			default:
				s.peers.counts.nodes[node].reads[s.policy.Level][placement.WhyBound]++
				err = s.finishOn(b, err)
				if s.status == wire.Idle || s.aborted {
					s.optimistic = false
				}
				if err == nil {
					s.record(note)
				}
				return err
			}
			s.cycle.rewind()
		}
	}
	s.optimistic = false
	if err := s.moveToLeader(b); err != nil {
		return err
	}
	s.runsHere(b, placement.WhyNotRead)
	s.peers.counts.nodes[s.conn.Node].writes++
	return s.finishOn(b, s.attempt(b, false))
}

// followerIsCurrent reports whether the transaction's follower has replayed all commits so far, or
// does so within the session's waiting time.
func (s *session) followerIsCurrent() (bool, error) {
	was, p := s.policy, *s.policy
	p.Level, p.Spent, p.NoFollower = placement.LevelStrong, placement.FallLeader, placement.FallLeader
	p.Wait, p.Waits[p.Level].Set = was.Budget(), false
	s.policy = &p
	defer func() { s.policy = was }()
	r, err := s.place(^(1 << uint(s.conn.Node)), false)
	return err == nil && !r.leader && s.proven(), err
}

// mayStay reports whether a batch may run on the follower.
func (s *session) mayStay(b *batch) bool {
	switch {
	case s.status == wire.Failed: // it will not be run, unless it ends the transaction
		return true
	case !b.complete || b.mixed:
		return false
	case b.class.Kind == route.Commit || b.class.Kind == route.Rollback, b.texts == 0: // the last, portals that are there, or are not
		return true
	default:
		return reads(b.class.Kind) && s.carries(b.class.Reads) && s.ignoresOthers() &&
			!s.leavesPortal() && !s.tellsTime(&b.class)
	}
}

// leavesPortal reports whether the gathered batch makes a portal that a later one
// may go on with, which could not be taken to the leader.
func (s *session) leavesPortal() bool {
	left := false
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		body := s.bodyOf(st)
		switch st.typ {
		case wire.Bind:
			if portal, _, ok := wire.CString(body); !ok || len(portal) > 0 {
				return true
			}
			left = true
		case wire.Execute:
			if _, rows, ok := wire.CString(body); !ok || len(rows) != 4 || binary.BigEndian.Uint32(rows) != 0 {
				return true
			}
			left = false
		}
	}
	return left
}

// tellsTime reports whether the gathered batch may ask when its transaction began:
// at another time on the leader.
func (s *session) tellsTime(class *route.Class) bool {
	if class.Timed {
		return true
	}
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		switch {
		case st.typ == wire.Query && route.Timely(s.bodyOf(st)):
			return true
		case st.stmt != nil && route.Timely(st.stmt.body):
			return true
		}
	}
	return false
}

// endOnFollower ends a transaction that has only read on a follower, unless the connection
// is gone already.
func (s *session) endOnFollower() {
	if s.conn == nil {
		return
	}
	if state, err := s.stateAfter(func() { s.askQuery("ROLLBACK") }); err != nil || state != wire.Idle {
		s.destroy()
	} else {
		s.release()
	}
}
