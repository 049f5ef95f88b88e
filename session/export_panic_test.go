package session

// PanicInPostedFunction posts a function that panics with value for every session.
func (s *Server) PanicInPostedFunction(value string) {
	s.postToEachLoop(func(h *loopState) {
		for x := range h.sessions {
			x.postToLoop(func() { panic(value) })
		}
	})
}

// BreakShortcut makes the next request of every idle session panic in readShortcutRequest.
func (s *Server) BreakShortcut() {
	s.sumOverLoops(func(h *loopState) int {
		for x := range h.sessions {
			x.traffic = nil
		}
		return 0
	})
}

// BreakRegistry makes role lookups panic until repair is called.
func (s *Server) BreakRegistry() (repair func()) { return s.auth.InjectRoleLookupPanic() }
