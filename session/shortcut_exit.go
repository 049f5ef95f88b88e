package session

// A read that cannot go on on the shortcut (shortcut.go) is taken up by a task. It keeps what it
// has: its class, its follower, its connection, and what that has answered so far.

// carryOn takes such a read up. If it only had to stand in line, it is on the shortcut again.
func (s *session) carryOn() error {
	switch {
	case s.short.stage == answered:
		s.short = shortcut{}
		err := s.flush()
		s.serving = false
		return err
	case s.conn == nil:
		conn, group, err := s.borrow(s.short.routing.node, false)
		s.short.unlent = err
		if err != nil {
			break
		}
		if s.hold(conn, group, false); s.passRequest() {
			return nil
		}
	}
	if s.short.stage == guessed && s.confirmGuess() {
		s.short.stage = sent
		if s.expectAnswer() {
			return nil
		}
	}
	return s.serveOne()
}

// resumeRead is read for one that comes from the shortcut, and has been gathered as any other batch.
func (s *session) resumeRead(b *batch) (err error) {
	short := s.short
	s.short = shortcut{}
	class := mereClass // whatever a newer catalog says
	class.UserCode, class.Footprint = short.request.class.UserCode, short.request.class.Footprint
	b.class, s.cycle.class, s.cycle.unresolved = class, class, nil
	r, t := &short.routing, &tries{count: 1}
	switch {
	case short.stage == sent:
		err = s.resumeAttempt()
	case short.guess.came != 0 && short.unlent == nil:
		return s.readWithoutGuess(b, &short)
	default:
		if lent, err := s.checkLoan(r, t, short.unlent); err != nil {
			return err
		} else if !lent {
			return s.readFrom(b, t.next())
		}
		err = s.runRead(b, r, t)
	}
	if s.runsAgain(r, t, err) {
		return s.readFrom(b, t.next())
	}
	return s.finishRead(b, r, err)
}

// resumeAttempt is attempt for a read that has been sent, but for what is left in s.up.
func (s *session) resumeAttempt() error {
	c := &s.cycle
	c.repeatable, c.keptBack, c.written = true, true, true
	left, memory := s.up, s.upFrom
	s.up, s.upFrom = nil, nil
	s.startUp()
	s.splice(s.conn, nil) // for what it makes of the steps
	s.dropUp()
	s.up, s.upFrom = left, memory
	if err := s.scan(); err != nil {
		return err
	}
	if err := s.deliver(); err != nil {
		return err
	}
	return s.exchange()
}
