package prepared

// These limits keep clients from exhausting the proxy's memory with statements.
const (
	SessionShare    = 4 << 20   // bytes of prepared statements that every session may have
	maxSessionBytes = 48 << 20  // the most that one session may have
	maxStoredBytes  = 128 << 20 // no session exceeds its share while the proxy stores this much
)

// mayStoreStatement reports whether a session that has own bytes of statements may store size more,
// while the proxy has stored bytes for all sessions.
func mayStoreStatement(size, own, stored int) bool {
	total := own + size
	return total <= SessionShare || total <= maxSessionBytes && stored+size <= maxStoredBytes
}

// HasRoom reports whether the set may store another statement of the given size.
func (s *Set) HasRoom(size int, unnamed bool) bool {
	own := s.Bytes()
	if unnamed { // it replaces its predecessor, and counts on its own
		own = 0
	}
	return mayStoreStatement(size, own, int(s.registry.storedBytes.Load())-int(s.excess))
}

// CountIncoming updates what the unnamed statement and the session's input buffer count toward maxStoredBytes. The argument
// is the size of a message that the session is about to buffer, or 0.
func (s *Set) CountIncoming(size int) {
	if s.Unnamed != nil {
		size += len(s.Unnamed.Body)
	}
	if excess := int32(max(0, size-SessionShare)); excess != s.excess {
		s.registry.storedBytes.Add(int64(excess - s.excess))
		s.excess = excess
	}
}

// Close releases all statements, at the end of the session.
func (s *Set) Close() {
	s.ForgetNamed()
	s.Unnamed = nil
	s.CountIncoming(0)
}
