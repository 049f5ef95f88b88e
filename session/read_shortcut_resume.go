package session

// A read that cannot go on on the shortcut (shortcut.go) is taken up by a task. It keeps what it
// has: its class, its follower, its connection, and what that has answered so far.

// resumeShortcut takes such a read up. If it only had to stand in line, it is on the shortcut again.
func (s *session) resumeShortcut() error {
	switch {
	case s.shortcut.stage == stageFlushing:
		s.shortcut = shortcutRead{}
		err := s.flushToClient()
		s.servingRequest = false
		return err
	case s.serverConn == nil:
		conn, group, err := s.acquireConn(s.shortcut.route.node, false)
		s.shortcut.acquireErr = err
		if err != nil {
			break
		}
		if s.holdConn(conn, group, false); s.sendShortcutRequest() {
			return nil
		}
	}
	if s.shortcut.stage == stageSpeculating && s.confirmSpeculation() {
		s.shortcut.stage = stageSent
		if s.expectShortcutResponse() {
			return nil
		}
	}
	return s.serveNextBatch()
}

// resumeShortcutRead is read for one that comes from the shortcut, and has been gathered as any other batch.
func (s *session) resumeShortcutRead(b *batch) (err error) {
	sc := s.shortcut
	s.shortcut = shortcutRead{}
	class := simpleReadClass // whatever a newer catalog says
	class.UserCode, class.Footprint = sc.request.class.UserCode, sc.request.class.Footprint
	b.class, s.cycle.class, s.cycle.unresolved = class, class, nil
	r, t := &sc.route, &readAttempts{count: 1}
	switch {
	case sc.stage == stageSent:
		err = s.resumeSentRead()
	case sc.speculation.arrivedAt != 0 && sc.acquireErr == nil:
		return s.retryWithoutSpeculation(b, &sc)
	default:
		if acquired, err := s.verifyReadConn(r, t, sc.acquireErr); err != nil {
			return err
		} else if !acquired {
			return s.runReadAttempts(b, t.next())
		}
		err = s.runRead(b, r, t)
	}
	if s.prepareReadRetry(r, t, err) {
		return s.runReadAttempts(b, t.next())
	}
	return s.finishRead(b, r, err)
}

// resumeSentRead is attempt for a read that has been sent, but for what is left in s.up.
func (s *session) resumeSentRead() error {
	c := &s.cycle
	c.retryable, c.responseHeld, c.sentToServer = true, true, true
	unsent, buf := s.serverOut, s.serverOutBuf
	s.serverOut, s.serverOutBuf = nil, nil
	s.ensureServerOut()
	s.queueSteps(s.serverConn, nil) // for what it makes of the steps
	s.releaseServerOut()
	s.serverOut, s.serverOutBuf = unsent, buf
	if err := s.scanServerMessages(); err != nil {
		return err
	}
	if err := s.flushUnlessHeld(); err != nil {
		return err
	}
	return s.relayCycle()
}
