package session

import (
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// attempt runs the batch on the connection that the session holds. If it is repeatable, what
// the server answers is kept back at first, so that the batch can still be run elsewhere.
//
// Up to send everything is a question of ours, answered before the next: the batch waits, and
// nothing of it has been done if one fails. From send on the batch is on its way, and what is
// asked behind it comes with its answer.
func (s *session) attempt(b *batch, repeatable bool) error {
	c := &s.cycle
	if s.cancelled { // while it was on its way to a connection
		return errCancelled
	}
	if s.onLeader && !s.mayGoOn() {
		return &lostError{cause: errDeposed}
	}
	if s.onLeader && s.readOnly {
		return errNowReadOnly
	}
	s.noteUserCode()
	c.repeatable, c.inReadOnlyBlock = repeatable && b.complete, s.optimistic && s.onLeader && c.binds
	c.commits = s.commits(&c.class)
	if c.commits {
		c.begun = topology.Now()
	}
	s.clearWay(&c.class)
	front, err := s.prepareFor(b)
	if err != nil {
		return err
	}
	s.send(b, front)
	s.askBehind(b)
	if !c.keptBack {
		s.in.Consume(c.batch)
		c.batch = 0
	}
	return s.exchange()
}

// clearWay has others make room for what the batch does to them.
func (s *session) clearWay(class *route.Class) {
	if class.Empties != "" {
		s.srv.pool.Vacate(s.conn.Node, class.Empties)
	}
	if class.Signals && s.cycle.binds {
		s.occupyHomes()
	}
}

// prepareFor puts in place what the batch has to find on the connection, and returns the
// queries that go right in front of it. The order counts:
//
//  1. What a failed transaction keeps from being done is done beyond its end. Libraries are loaded.
//  2. The client's own names of statements. Where they are, the server does 3 and 4 by itself.
//  3. Statements whose result type may have changed are prepared, and the types compared. What
//     a connection has prepared already is taken to be right, so this goes before 4.
//  4. Statements from before a SET are prepared under the settings of then.
//  5. What others have left of their sequences is to go, by a query in front of the batch.
//  6. What the batch only describes is prepared, behind that query. That takes a snapshot, which
//     the batch itself must not take before it can set the characteristics of its transaction.
func (s *session) prepareFor(b *batch) (front []string, err error) {
	if err = s.prepareBeyond(b); err != nil {
		return nil, err
	}
	if err = s.loadLibraries(); err != nil {
		return nil, err
	}
	if err = s.nameStatements(); err != nil {
		return nil, err
	}
	if err = s.replan(); err != nil {
		return nil, err
	}
	if err = s.prepareAsBefore(); err != nil {
		return nil, err
	}
	return s.prepareDescribed(b, s.sequencesFor(b))
}

// send translates the batch and what goes around it to messages for the held connection.
func (s *session) send(b *batch, front []string) {
	c := &s.cycle
	c.keptBack = c.repeatable || s.prelude != nil
	s.startUp()
	shown := s.variablesToShow(b)
	if front = append(front, s.variableQueries(shown)...); c.inReadOnlyBlock {
		front = append(front, "BEGIN READ ONLY")
	}
	if s.splice(s.conn, front); c.inReadOnlyBlock {
		s.askQuery("COMMIT")
		c.sent = len(c.steps)
	}
	if c.endsWithOurSync {
		s.askSync()
		c.sent = len(c.steps)
	}
	if !b.complete {
		if b.flushed {
			s.up = wire.AppendEmpty(s.up, wire.Flush)
		}
		c.commits = s.onLeader && !s.srv.options().IgnorePositions // what is still to come may write
		s.in.Consume(c.batch)
		c.batch = 0
	}
	s.hideVariables(b, shown)
}

// hideVariables takes the values away again that SHOW has found.
func (s *session) hideVariables(b *batch, shown []string) {
	if s.status == wire.Failed {
		return
	}
	for _, name := range shown {
		if b.mixed { // and so perhaps skipped, which a Sync would end
			s.askQuery("RESET " + variable.Prefix + name)
		} else {
			s.ask("RESET " + variable.Prefix + name)
		}
		s.cycle.sent = len(s.cycle.steps)
	}
}

// askBehind asks what has to be known of the batch's outcome, as far as it is known now that
// it will be: so the answers come with the batch's own.
func (s *session) askBehind(b *batch) {
	c := &s.cycle
	if names := s.settingsAfter(b); len(names) > 0 {
		s.askSettings(names, s.setsAlone(&b.class))
	}
	if c.commits && b.complete && s.asksAtOnce() && s.commitsNow(&c.class) {
		s.askPosition(oidInsertLSN)
		if s.srv.leaderSnapshot.due() {
			s.askSnapshot()
		}
	}
	if b.complete && s.foresees(&c.class) { // last, for the client does not wait for it
		s.sight.Ask(s.srv.board.View().Epoch) // a later one is no matter of its
		s.askSnapshot()
		c.foresees = true
	}
}

// commits reports whether a statement of this class may have changed something
// once the session is idle again, so that its position is needed. A read in no
// transaction has not, nor LISTEN; what else the leader was asked may have.
func (s *session) commits(class *route.Class) bool {
	return s.onLeader && !s.srv.options().IgnorePositions && !(s.status == wire.Idle && writesNothing(class)) &&
		class.Kind != route.Rollback && class.Reason != route.ReasonSetting && !(class.Listen && s.status == wire.Idle)
}

// writesNothing reports whether a statement outside a transaction changes no data. FETCH can only
// read a holdable cursor there, whose rows were computed when it was declared.
func writesNothing(class *route.Class) bool {
	return reads(class.Kind) || class.SetsOnly || class.Reason == route.ReasonCursor
}

// commitsNow reports whether the session will be idle after a statement of this
// class, and the server ready for a FunctionCall right behind it. In copy-in
// mode that would be an error.
func (t *transaction) commitsNow(class *route.Class) bool {
	return t.endsIdle(class) && class.Kind != route.Rollback
}
