package txn

import (
	"iter"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route"
)

// Statement is a client's prepared statement.
type Statement interface {
	// SQL returns its text.
	SQL() []byte
	// ParseBody returns the part of its Parse message after the name, for a server of the given database.
	ParseBody(database uint32) []byte
}

// Portal is a client's portal in a transaction that has a record. An unfinished one holds a snapshot on its follower, like an
// open cursor, and prevents a move.
type Portal struct {
	name  string
	stmt  Statement // nil if it is unknown, too long to keep, or must not run again
	bind  []byte    // the Bind message after the two names
	entry Entry     // to record when it is executed

	isQuery     bool
	tooLong     bool
	open        bool
	mayBeClosed bool // by the SQL command CLOSE
	started     bool // it has been executed
	completed   bool // to its end
}

// NewPortal returns the portal that a Bind will create if it succeeds. stmt and class are nil if the statement is unknown.
func NewPortal(name string, stmt Statement, class *route.Class, bind []byte) *Portal {
	p := &Portal{name: name}
	if stmt == nil {
		return p
	}
	sql := stmt.SQL()
	p.entry, p.isQuery = EntryFor(class, sql), route.IsQuery(sql)
	// A portal outlives its statement, and must not keep a long one in memory. A cursor command cannot be repeated: the cursor
	// may be closed, or would be reopened. DEALLOCATE would drop other clients' statements.
	if p.tooLong = len(sql)+len(bind) > MaxBytes; !p.tooLong && class.Reason != route.ReasonCursor && !OnlyDeallocates(class) {
		p.stmt, p.bind = stmt, slices.Clone(bind)
	}
	if p.entry.kind == boundEntry && p.stmt == nil {
		p.entry.kind = lostEntry
	}
	return p
}

// Name returns the client's name for the portal.
func (p *Portal) Name() string { return p.name }

// Bound returns the portal's statement, and the part of its Bind message after the names.
func (p *Portal) Bound() (Statement, []byte) { return p.stmt, p.bind }

// isFinished reports whether the portal can be opened again on another server.
func (p *Portal) isFinished() bool { return p.stmt != nil && p.completed && !p.mayBeClosed }

// PortalEvent is something that a successful message has done to portals.
type PortalEvent struct {
	Kind   PortalEventKind
	Portal *Portal
}

// PortalEventKind names the message or command of a PortalEvent.
type PortalEventKind uint8

// The kinds of events. The last two have no portal.
const (
	Bound     PortalEventKind = iota
	Executed                  // to its end
	Suspended                 // executed up to a row limit
	Closed
	UnnamedDropped // by a Query
	AnyClosed      // the SQL command CLOSE can close any portal
)

func (r *Record) applyPortalEvent(event PortalEvent) {
	switch p := event.Portal; event.Kind {
	case Bound:
		if r.ClosePortal(p.name); len(r.portals) == maxEntries {
			r.incomplete = true
			return
		}
		p.open, r.portals = true, append(r.portals, p)
	case Executed, Suspended:
		e := p.entry
		if !p.started {
			e.portal = p
			r.Add(e)
		} else if e.kind == computedEntry && !p.completed { // each row may set other values
			r.Add(e)
		}
		p.started, p.completed = true, event.Kind == Executed
	case Closed:
		r.ClosePortal(p.name)
	case UnnamedDropped:
		r.ClosePortal("")
	case AnyClosed:
		for _, p := range r.portals {
			p.mayBeClosed = true
		}
	}
}

// keepClosed applies those events of a failed batch that a rollback does not undo.
func (r *Record) keepClosed(events iter.Seq[PortalEvent]) {
	for event := range events {
		switch event.Kind {
		case Bound: // it has replaced the unnamed portal, or had no predecessor
			r.ClosePortal(event.Portal.name)
		case Closed, UnnamedDropped, AnyClosed:
			r.applyPortalEvent(event)
		}
	}
}

// FindPortal returns the open portal with a name, or nil.
func (r *Record) FindPortal(name string) *Portal {
	if i := slices.IndexFunc(r.portals, func(p *Portal) bool { return p.name == name }); i >= 0 {
		return r.portals[i]
	}
	return nil
}

// ClosePortal forgets a portal, and its entry unless the transaction still needs that.
func (r *Record) ClosePortal(name string) {
	p := r.FindPortal(name)
	if p == nil {
		return
	}
	p.open, r.portals = false, slices.DeleteFunc(r.portals, func(other *Portal) bool { return other == p })
	i := slices.IndexFunc(r.entries, func(e Entry) bool { return e.portal == p })
	switch {
	case i < 0 || r.entries[i].kind == boundEntry:
	case r.entries[i].kind == noEntry || r.entries[i].kind == readEntry && r.countReads() > 1:
		r.entries = slices.Delete(r.entries, i, i+1)
	default:
		r.entries[i].portal = nil
	}
}

// ForgetPortals is called for a batch whose use of portals cannot be followed.
func (r *Record) ForgetPortals() { r.portals = nil }

// IsAbandonable reports whether the portal has rows left, and a move need not know how many: it is that of a read, or of a
// query whose settings are recorded.
func (p *Portal) IsAbandonable() bool {
	return !p.completed && (p.entry.kind == readEntry || p.entry.kind == boundEntry || p.entry.kind == computedEntry)
}

// IsSuspended reports whether the portal has been executed in part.
func (p *Portal) IsSuspended() bool { return p.started && !p.completed }

// restorablePortals returns the names of the named portals that can be opened again on another server. The second result is
// true if the next batch may use the unnamed portal, and that is unfinished.
func (r *Record) restorablePortals(replacesUnnamed bool) (names []string, losesUnnamed bool) {
	for _, p := range r.portals {
		switch {
		case p.name == "":
			losesUnnamed = !replacesUnnamed && (p.stmt != nil && !p.mayBeClosed || p.tooLong) && !p.completed
		case p.isRestorable():
			names = append(names, p.name)
		}
	}
	return names, losesUnnamed
}

// isRestorable is like isFinished, for a named portal. Its name must be safe in an SQL literal.
func (p *Portal) isRestorable() bool {
	return p.isFinished() && strings.Trim(p.name, safeNameChars) == ""
}

const safeNameChars = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-."
