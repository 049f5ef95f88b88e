package backend

import (
	"container/list"
	"maps"
	"slices"
	"sync/atomic"
)

// Unknown is the value of Statements.Unnamed when the server holds an unnamed statement that
// belongs to no known session.
const Unknown = ^uint64(0)

// Statements is the set of named statements prepared on one connection, in least recently used
// order. The zero value is an empty set. It is not safe for concurrent use.
type Statements struct {
	// Unnamed identifies the server's unnamed statement, according to the responses received so
	// far. It is 0 if there is none.
	Unnamed uint64

	// Own holds the names of the statements that are prepared on the connection under names that
	// the client chose. It is nil until Statements.Expose is called. While it is not nil, the
	// statements that the proxy names and shares between sessions are not used on this connection.
	Own map[string]struct{}

	byID  map[uint64]*list.Element
	order list.List // of *preparedStatement, most recently used first

	provisional map[uint64]struct{} // the statements that EndUse expires
}

// preparedStatement is one statement prepared on a connection.
type preparedStatement struct {
	id uint64
	// the logical clock value (see Tick) when the statement was prepared; 0 if it must be prepared
	// again
	preparedAt uint64
}

var tickCounter atomic.Uint64

// Tick advances a process-wide logical clock and returns a number greater than all earlier results.
func Tick() uint64 { return tickCounter.Add(1) }

// HasSince reports whether statement id was prepared after the logical time tick and has not
// expired. It also marks the statement as recently used.
func (s *Statements) HasSince(id, tick uint64) bool {
	e, ok := s.byID[id]
	if !ok {
		return false
	}
	s.order.MoveToFront(e)
	return e.Value.(*preparedStatement).preparedAt > tick
}

// Expire marks statement id, if present, as needing to be prepared again before its next use.
func (s *Statements) Expire(id uint64) {
	if e, ok := s.byID[id]; ok {
		e.Value.(*preparedStatement).preparedAt = 0
	}
}

// ExpireAfterUse marks statement id, which must be present, as valid only until EndUse.
func (s *Statements) ExpireAfterUse(id uint64) {
	if s.provisional == nil {
		s.provisional = make(map[uint64]struct{})
	}
	s.provisional[id] = struct{}{}
}

// EndUse expires the statements given to ExpireAfterUse.
func (s *Statements) EndUse() {
	if s.provisional == nil {
		return
	}
	for id := range s.provisional {
		s.Expire(id)
	}
	s.provisional = nil
}

// Has reports whether statement id is prepared, and marks it as recently used.
func (s *Statements) Has(id uint64) bool {
	e, ok := s.byID[id]
	if ok {
		s.order.MoveToFront(e)
	}
	return ok
}

// Add records that statement id is prepared, or is about to be.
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

// Remove records that statement id is not prepared.
func (s *Statements) Remove(id uint64) {
	if e, ok := s.byID[id]; ok {
		s.order.Remove(e)
		delete(s.byID, id)
		delete(s.provisional, id)
	}
}

// Oldest returns the least recently used statement if more than limit statements are prepared.
func (s *Statements) Oldest(limit int) (id uint64, ok bool) {
	if len(s.byID) <= limit {
		return 0, false
	}
	return s.order.Back().Value.(*preparedStatement).id, true
}

// Clear forgets all named statements, after the server has dropped them. It keeps Unnamed, because
// only another Parse or a Query replaces the unnamed statement (DropAllPreparedStatements in
// commands/prepare.c).
func (s *Statements) Clear() {
	s.byID, s.provisional, s.Own = nil, nil, nil
	s.order.Init()
}

// Expose switches the connection from proxy-generated statement names to the names that the client
// chooses. It returns the IDs of the proxy-named statements, which the caller must close on the
// server. Statements that already have client-chosen names are kept.
func (s *Statements) Expose() []uint64 {
	ids := slices.Collect(maps.Keys(s.byID))
	s.byID, s.provisional = nil, nil
	if s.Own == nil {
		s.Own = make(map[string]struct{})
	}
	s.order.Init()
	return ids
}
