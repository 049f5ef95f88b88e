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
	// Unchecked holds the names in Own whose result type must be checked before they are used.
	Unchecked map[string]struct{}
	// Placeholder is the name of an empty statement that was prepared for a client's DEALLOCATE, and
	// may still exist. It is "" if there is none.
	Placeholder string

	byID  map[uint64]*list.Element
	order list.List // of *preparedStatement, most recently used first
}

// preparedStatement is one statement prepared on a connection.
type preparedStatement struct {
	id uint64
	// the logical clock value (see Tick) when the statement was prepared; 0 if it must be prepared
	// again
	preparedAt uint64
	reservedBy uint64 // the only session that may use the statement, or 0
}

var tickCounter atomic.Uint64

// Tick advances a process-wide logical clock and returns a number greater than all earlier results.
func Tick() uint64 { return tickCounter.Add(1) }

// HasSince reports whether statement id was prepared after the logical time tick, and is neither
// expired nor reserved. It also marks the statement as recently used.
func (s *Statements) HasSince(id, tick uint64) bool { return s.HasReservedSince(id, tick, 0) }

// HasReservedSince is like HasSince, for a statement that the given session has reserved.
func (s *Statements) HasReservedSince(id, tick uint64, session uint64) bool {
	e, ok := s.byID[id]
	if !ok {
		return false
	}
	s.order.MoveToFront(e)
	p := e.Value.(*preparedStatement)
	return p.preparedAt > tick && p.reservedBy == session
}

// Reserve keeps statement id, if present, from other sessions until it is prepared again.
func (s *Statements) Reserve(id uint64, session uint64) {
	if e, ok := s.byID[id]; ok {
		e.Value.(*preparedStatement).reservedBy = session
	}
}

// Expire marks statement id, if present, as needing to be prepared again before its next use.
func (s *Statements) Expire(id uint64) {
	if e, ok := s.byID[id]; ok {
		e.Value.(*preparedStatement).preparedAt = 0
	}
}

// ExpireIfBefore is like Expire, for a statement that was prepared before the logical time tick.
func (s *Statements) ExpireIfBefore(id, tick uint64) {
	if e, ok := s.byID[id]; ok && e.Value.(*preparedStatement).preparedAt < tick {
		s.Expire(id)
	}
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
		*e.Value.(*preparedStatement) = preparedStatement{id: id, preparedAt: Tick()}
		return
	}
	s.byID[id] = s.order.PushFront(&preparedStatement{id: id, preparedAt: Tick()})
}

// Remove records that statement id is not prepared.
func (s *Statements) Remove(id uint64) {
	if e, ok := s.byID[id]; ok {
		s.order.Remove(e)
		delete(s.byID, id)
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
	s.byID, s.Own, s.Unchecked, s.Placeholder = nil, nil, nil, ""
	s.order.Init()
}

// Expose switches the connection from proxy-generated statement names to the names that the client
// chooses. It returns the IDs of the proxy-named statements, which the caller must close on the
// server. Statements that already have client-chosen names are kept.
func (s *Statements) Expose() []uint64 {
	ids := slices.Collect(maps.Keys(s.byID))
	s.byID = nil
	if s.Own == nil {
		s.Own, s.Unchecked = make(map[string]struct{}), make(map[string]struct{})
	}
	s.order.Init()
	return ids
}

// Plans describes the plans that a server process may have cached for user-defined code.
type Plans struct {
	// Session is the ID of the session that ran the code: 0 if none did, and Unknown if several did.
	Session     uint64
	Settings    *Settings // the settings under which the code ran; nil if they varied
	DiscardedAt uint64    // the logical time (see Tick) of the last DISCARD PLANS
}
