package backend

import (
	"container/list"
	"maps"
	"slices"
	"sync/atomic"
)

// Unknown is the Unnamed of a connection whose unnamed slot holds something that
// no session remembers.
const Unknown = ^uint64(0)

// Statements is the set of named statements prepared on one connection, least
// recently used first out. The zero value is empty and ready.
type Statements struct {
	// Unnamed identifies the statement that the server's unnamed slot holds, as of what
	// it has answered; 0 if it is empty.
	Unnamed uint64

	// Own is what the session that holds the connection has prepared under its own
	// names, after Expose; until then it is nil. IDs are not used meanwhile.
	Own map[string]struct{}

	byID  map[uint64]*list.Element
	order list.List // of *prepared, most recently used in front
}

// preparedStatement is one statement on a connection.
type preparedStatement struct {
	id         uint64
	preparedAt uint64 // the Tick when it was prepared; 0 if it has expired
}

var tickCounter atomic.Uint64

// Tick returns a number that is greater than all earlier ones.
func Tick() uint64 { return tickCounter.Add(1) }

// HasSince is Has for a statement that was prepared after a Tick and has not expired.
func (s *Statements) HasSince(id, tick uint64) bool {
	e, ok := s.byID[id]
	if !ok {
		return false
	}
	s.order.MoveToFront(e)
	return e.Value.(*preparedStatement).preparedAt > tick
}

// Expire says that statement id, if it is prepared, must be prepared again before it is used.
func (s *Statements) Expire(id uint64) {
	if e, ok := s.byID[id]; ok {
		e.Value.(*preparedStatement).preparedAt = 0
	}
}

// Has reports whether statement id is prepared, and counts as a use.
func (s *Statements) Has(id uint64) bool {
	e, ok := s.byID[id]
	if ok {
		s.order.MoveToFront(e)
	}
	return ok
}

// Add says that statement id is (about to be) prepared.
func (s *Statements) Add(id uint64) {
	if s.byID == nil {
		s.byID = make(map[uint64]*list.Element)
	}
	if e, ok := s.byID[id]; ok {
		e.Value.(*preparedStatement).preparedAt = Tick()
		return
	}
	s.byID[id] = s.order.PushFront(&preparedStatement{id: id, preparedAt: Tick()})
}

// Remove says that statement id is not prepared after all.
func (s *Statements) Remove(id uint64) {
	if e, ok := s.byID[id]; ok {
		s.order.Remove(e)
		delete(s.byID, id)
	}
}

// Oldest returns the least recently used statement, if more than most are
// prepared.
func (s *Statements) Oldest(limit int) (id uint64, ok bool) {
	if len(s.byID) <= limit {
		return 0, false
	}
	return s.order.Back().Value.(*preparedStatement).id, true
}

// Clear forgets all that have names: the server has dropped them. Nothing but another
// Parse or a Query ends the one that has none (DropAllPreparedStatements in
// commands/prepare.c).
func (s *Statements) Clear() {
	s.byID, s.Own = nil, nil
	s.order.Init()
}

// Expose says that from now on statements have the names that their session gives
// them. It returns those there were, which are to be dropped; what has such a name
// already stays.
func (s *Statements) Expose() []uint64 {
	ids := slices.Collect(maps.Keys(s.byID))
	s.byID = nil
	if s.Own == nil {
		s.Own = make(map[string]struct{})
	}
	s.order.Init()
	return ids
}
