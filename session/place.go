package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Where a read runs is decided by placement.Pick: on the follower that the session is on, on
// another one that has what the session must see, or on the leader. Or the read has to wait:
// then the watcher wakes its task by the first View in which a usable follower has got there,
// and when the time is over the leader serves. On a quiet leader a position may stay out of
// reach, behind the open transaction of another session or an asynchronous commit; one nudge of
// the leader, shared by all who wait, ends that.
//
// A follower's position goes back when it restarts after a crash, and a restart ends every
// connection. So a sample proves something about a connection only if it was begun after that
// was opened (topology.View.Proves). Where no sample proves enough, the follower is asked on
// that very connection (the guard).
//
// That a session never reads backward costs nothing while it stays on one follower: it remembers
// the node and the time of its last read. To go to another one, settle folds into its token what
// that node had by then. It also goes when it could stay, but another follower is its own by
// weight (Options.Return).

var needLeader = lagwatch.Need{Leader: true, Node: noNode}

// place decides where a read runs: where the session is, where the view says
// that what it needs is covered, where that becomes so within the waiting
// budget, or what its policy says then. The position still has to be proved on
// the connection (assure).
func (s *session) place(tried uint64, rerun bool) (routing, error) {
	if why := s.toLeader(rerun); why != placement.WhyNothing {
		s.need = lsn.Position{}
		return s.onTheLeader(why)
	}
	return s.seek(tried)
}

// seek is place for a read that may run on a follower.
func (s *session) seek(tried uint64) (routing, error) {
	s.need, s.alone = lsn.Position{}, false
	var deadline time.Time // begun only when there is something to wait for
	r, err := s.follow(tried, func() time.Time {
		if deadline.IsZero() {
			deadline = time.Now().Add(s.policy.Budget() - s.guessed.waited)
		}
		return deadline
	})
	r.need, r.alone = s.need, s.alone
	if !deadline.IsZero() {
		r.waited = s.policy.Budget() - time.Until(deadline)
	}
	return r, err
}

// follow is seek without the clock: waiting ends when begin says, which is called only when
// there is something to wait for.
func (s *session) follow(tried uint64, begin func() time.Time) (routing, error) {
	p := s.policy
	if need, lacks := s.lacksKnownChange(tried); lacks {
		s.need = need
		s.srv.watch.Want(need)
		return s.fallBack(p.Spent, placement.WhyTablesChanged, tried)
	}
	var beside lsn.Position
	if p.Level == placement.LevelStrong || p.Level == placement.LevelService || p.Level == placement.LevelAuto || p.Level == placement.LevelBounded && p.MaxBytes > 0 {
		var ok bool
		if beside, ok = s.obligation(s.sampleDeadline(begin())); !ok {
			return s.fallBackUnlessCancelled(p.Spent, placement.WhyNotSettled, tried)
		}
	}
	left := noNode                 // to return
	var full, lowered lsn.Position // what was last lowered, and to what
	byTables := false              // the WAL stream has told that
	var awaited lsn.Position       // the token may grow after a wait; the deadline stays
	for waited := false; ; {
		v := s.srv.board.View()
		if err := s.checkAgainst(v); err != nil { // there may be a new leader since
			return routing{}, err
		}
		ask := s.wish(v, tried, beside)
		d := placement.Pick(v, ask)
		if s.gainsByTables(d) {
			if ask.Need != full {
				full = ask.Need
				lowered, byTables = s.awaitAndLower(full, &s.footprint, s.sampleDeadline(begin()))
				continue // time may have passed
			}
			ask.Need = lowered
			d = placement.Pick(v, ask)
		}
		s.need = ask.Need
		switch {
		case d.Why == placement.WhyNoFollower:
			return s.fallBack(p.NoFollower, d.Why, tried)
		case d.Wait && waited && awaited == ask.Need:
			s.srv.watch.Want(ask.Need)
			return s.fallBackUnlessCancelled(p.Spent, s.whyNotReplayed(byTables), tried)
		case d.Wait && s.waitsBriefly():
			waited, awaited = true, ask.Need
			s.awaitFollowerBriefly(v, ask)
			continue
		case d.Wait && placement.Hopeless(v, ask, p.Budget()):
			s.srv.watch.Want(ask.Need)
			return s.fallBack(p.Spent, placement.WhyHopeless, tried)
		case d.Wait:
			if node := s.waitsThere(v, ask); node != noNode {
				return routing{node: node, why: placement.WhyWaited, level: p.Level, view: v, waits: true}, nil
			}
			waited, awaited = true, ask.Need
			if !s.awaitFollower(v, ask, begin()) && s.cancelled {
				return routing{}, errCancelled
			}
			continue
		case s.moves(d.Node):
			if d.Why == placement.WhyReturns {
				left = s.memory.Node()
			}
			s.returnChecked = s.memory.At()
			if !s.settle(s.sampleDeadline(begin())) && d.Why != placement.WhyReturns {
				return s.fallBackUnlessCancelled(p.Spent, placement.WhyNotSettled, tried)
			}
			continue
		}
		if ask.Return {
			s.returnChecked = s.memory.At()
		}
		switch {
		case waited:
			d.Why = placement.WhyWaited
		case left != noNode && d.Node != left:
			d.Why = placement.WhyReturns
		}
		if p.Level == placement.LevelBounded {
			s.need = v.Nodes[d.Node].Position // what it was chosen for
		}
		return routing{node: d.Node, why: d.Why, level: p.Level, view: v}, nil
	}
}

// gainsByTables reports whether it is worth finding out what the read's own tables need: no follower
// has all that its level asks for, or only another than the one that the session is on.
func (p *promises) gainsByTables(d placement.Decision) bool {
	return p.policy.Remembers() && (d.Wait || d.Why == placement.WhyCovers && p.moves(d.Node))
}

// moves reports whether a read on node would leave the one where the session has seen more than its token covers.
func (p *promises) moves(node int) bool {
	return p.policy.Remembers() && p.memory.Node() != noNode && node != p.memory.Node()
}

// toLeader says why a read has to run on the leader whatever the followers have
// applied; nothing if it has not.
func (s *session) toLeader(rerun bool) placement.Why {
	switch {
	case s.readOnly:
		return placement.WhyNothing
	case rerun:
		return placement.WhyRefused
	case s.policy.Advise:
		return placement.WhyAdvise
	default:
		return s.avoidsFollowers()
	}
}

// avoidsFollowers is toLeader for a read that has not run, were it not for a dry run.
func (s *session) avoidsFollowers() placement.Why {
	switch {
	case s.policy.Level == placement.LevelLeader:
		return placement.WhyLevel
	case s.db.Catalog() == nil:
		return placement.WhyNoCatalog
	default:
		return placement.WhyNothing
	}
}

// fallBackUnlessCancelled is fallBack, but a statement that was cancelled meanwhile gets 57014.
func (s *session) fallBackUnlessCancelled(f placement.Fallback, why placement.Why, tried uint64) (routing, error) {
	if s.cancelled {
		return routing{}, errCancelled
	}
	return s.fallBack(f, why, tried)
}

// wish is what the session asks of a node; beside is what its level asks for
// beside its token.
func (s *session) wish(v *topology.View, tried uint64, beside lsn.Position) placement.Ask {
	a := placement.Ask{Stay: s.memory.Node(), Tried: tried, Turn: s.turn, Nearest: s.srv.options().Nearest}
	a.Patient = s.hasPatient(tried)
	if every := s.srv.options().Return; every > 0 {
		a.Return = s.memory.At().Since(s.returnChecked) > every
	}
	beside = v.Kept(beside)
	switch p := s.policy; p.Level {
	case placement.LevelEventual:
	case placement.LevelBounded:
		a.Need, a.MaxAge, a.Now = beside, p.MaxAge, topology.Now()
	default:
		a.Need = lsn.Later(s.memory.Token(), beside)
	}
	return a
}

func (s *session) onTheLeader(why placement.Why) (routing, error) {
	node, err := s.awaitLeader(time.Now().Add(s.srv.options().LeaderWait))
	return routing{node: node, leader: true, why: why, level: s.policy.Level, view: s.srv.board.View()}, err
}

// awaitFollower waits until a usable follower will do, or what is asked for by v has to be
// held against another history.
func (s *session) awaitFollower(v *topology.View, ask placement.Ask, deadline time.Time) bool {
	timeline := v.History.Timeline
	start := time.Now()
	ok := s.awaitView(lagwatch.Need{Followers: true, Leader: ask.MaxAge > 0, Node: noNode, Position: ask.Need}, func(v *topology.View) bool {
		now := ask // this runs on other goroutines
		if ask.MaxAge > 0 {
			now.Now = topology.Now()
		}
		return !placement.Pick(v, now).Wait || v.History.Timeline != timeline
	}, deadline)
	s.peers.counts.waits.note(time.Since(start))
	if !ok {
		s.peers.counts.spent++
	}
	return ok
}

// awaitView parks until the view is as wanted, the deadline has passed or the
// statement is cancelled, and reports whether the view is as wanted.
func (s *session) awaitView(need lagwatch.Need, wanted func(*topology.View) bool, deadline time.Time) bool {
	for !wanted(s.srv.board.View()) {
		w := s.srv.watch.AwaitTask(need, wanted, s.waker()) // it wakes once
		cause := s.task.Wait(deadline)
		w.Cancel()
		if s.cancelled || cause&(reactor.Deadline|reactor.Closed) != 0 {
			return wanted(s.srv.board.View())
		}
	}
	return true
}

// assure makes sure that the follower at the other end of the held connection
// has applied what the read needs. If not, it gives the
// connection back.
func (s *session) assure(r *routing) (bool, error) {
	if s.srv.options().IgnorePositions {
		return true, nil
	}
	conn := s.conn
	v := s.srv.board.View()
	n := &v.Nodes[conn.Node]
	if s.mayHaveRestarted() {
		if !s.settle(time.Now().Add(s.policy.Budget())) || s.memory.HasLost() {
			s.release()
			return false, nil
		}
		s.need = lsn.Later(s.need, s.memory.Token())
	}
	if s.proven() {
		return true, nil
	}
	if r.waits {
		return s.waitHere(r), nil
	}
	s.srv.counters.ReplayChecks.Add(1)
	at, err := s.guard()
	if err != nil {
		return false, nil // the connection is gone, the read goes elsewhere
	}
	conn.Floor = lsn.Position{Timeline: n.Position.Timeline, LSN: at}
	if at != 0 && v.History.Covers(conn.Floor, s.need) {
		return true, nil
	}
	s.srv.counters.ReplayChecksFailed.Add(1)
	s.release()
	return false, nil
}

// mayHaveRestarted reports whether the follower of the held connection may have done so since the
// session's last read there: the connection is younger than that, and the watcher's own has not
// lived through both.
func (s *session) mayHaveRestarted() bool {
	conn, last := s.conn, s.memory.At()
	if !s.remembersReads || s.memory.Node() != conn.Node || conn.Opened <= last {
		return false
	}
	n := &s.srv.board.View().Nodes[conn.Node]
	return n.Watched > last || n.Sampled < conn.Opened
}

// proven reports whether it is known that the follower at the other end of the held
// connection has applied what the read needs.
func (s *session) proven() bool {
	v := s.srv.board.View()
	return v.Proves(&v.Nodes[s.conn.Node], s.conn.Opened, s.need) || v.History.Covers(s.conn.Floor, s.need)
}

// guard asks the follower itself how far it has replayed. The gathered steps
// wait meanwhile.
func (s *session) guard() (lsn.LSN, error) {
	var at lsn.LSN
	err := s.askQuietly(func() (err error) {
		at, err = s.probe(oidReplayLSN)
		return err
	})
	if err != nil {
		s.destroy()
	}
	return at, err
}
