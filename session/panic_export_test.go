package session

// PanicInPostedFunction posts a function that panics with value for every session.
func (s *Server) PanicInPostedFunction(value string) {
	s.onEachLoop(func(h *loopSessions) {
		for x := range h.sessions {
			x.post(func() { panic(value) })
		}
	})
}

// BreakShortcut makes the next request of every idle session panic in takeRequest.
func (s *Server) BreakShortcut() {
	s.sumLoops(func(h *loopSessions) int {
		for x := range h.sessions {
			x.traffic = nil
		}
		return 0
	})
}

// BreakRegistry makes the registry panic in learn when it stores an account, until the result is called.
func (s *Server) BreakRegistry() (repair func()) {
	set := func(known map[accountKey]*account) {
		s.accounts.mu.Lock()
		defer s.accounts.mu.Unlock()
		s.accounts.mu.known = known
	}
	set(nil)
	return func() { set(make(map[accountKey]*account)) }
}
