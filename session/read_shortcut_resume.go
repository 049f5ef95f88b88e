package session

import "github.com/lsnproxy/lsnproxy/internal/request"

// If a read cannot finish on the fast path (the shortcut, see read_shortcut.go), a task continues
// it on the general path. The read keeps its classification, its follower, its connection, and the
// part of the response received so far.

// resumeShortcut continues, in a task, a read that the event loop began on the shortcut (the path
// without a task). The read returns to the shortcut if it only had to wait for a connection, or for
// the leader to confirm that the follower had the latest commit.
func (s *session) resumeShortcut() error {
	switch {
	case s.shortcut.stage == stageFlushing:
		s.shortcut = shortcutRead{}
		err := s.relay.Flush()
		s.servingRequest = false
		return err
	case s.held.Conn == nil:
		s.shortcut.acquireErr = s.acquireForShortcut()
		if s.shortcut.acquireErr == nil && s.sendShortcutRequest() {
			return nil
		}
	}
	if s.shortcut.stage == stageSpeculating && s.validateSpeculativeRead() {
		s.shortcut.stage = stageSent
		if s.expectShortcutResponse() {
			return nil
		}
	}
	return s.serveNextBatch()
}

// finishReadOnGeneralPath finishes a read that the event loop began on the fast path and could not
// complete, retrying on another node if necessary. The read has been parsed as batch b.
func (s *session) finishReadOnGeneralPath(b *request.Batch) (err error) {
	sc := s.shortcut
	s.shortcut = shortcutRead{}
	class := request.SimpleReadClass // keep the classification as a read, even if a newer catalog would change it
	class.UserCode, class.Footprint = sc.read.Class.UserCode, sc.read.Class.Footprint
	b.Class, s.req.Class, s.req.Unresolved = class, class, nil
	r, t := &sc.route, &readAttempts{count: 1}
	switch {
	case sc.stage == stageSent:
		err = s.relay.Resume()
	case sc.speculative && sc.acquireErr == nil:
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
