package session

import (
	"slices"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A portal lasts until its transaction ends, and the client may describe or execute it again. So
// when a transaction moves from a follower to the leader, its portals must be recreated. A portal
// that ran to completion is executed again on the leader. An unfinished portal holds a snapshot on
// the follower, like an open cursor, and prevents the move.

// portal is a client's portal in a transaction that may move to the leader.
type portal struct {
	name      string
	bound     *boundStatement   // nil if the portal cannot be recreated
	entry     recordedStatement // what to record when the portal is executed, for recreating the transaction on another server
	tooLong   bool              // the statement and parameters are too long to keep
	started   bool              // executed at least once
	completed bool              // executed to completion
}

// boundStatement is a prepared statement with its parameter values.
type boundStatement struct {
	stmt     *statement
	bindTail []byte // the Bind body after the portal and statement names
}

// linkMessagesToPortals links each Bind, Execute and Close message of the batch to the portal that
// it refers to. It runs before the batch is sent.
func (s *session) linkMessagesToPortals(b *batch) {
	if !b.complete && !b.leadingBegin { // portals are not tracked through the rest of an incomplete batch
		s.recordedTxn.portals = nil
		return
	}
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		if st.form == formMalformed {
			continue
		}
		body := s.stepBody(st)
		switch {
		case st.typ == wire.Bind:
			st.portal = s.newPortal(st.stmt, body)
		case st.typ == wire.Close && st.targetType == 'P':
			st.portal = s.portalForMessage(i, body[1:])
		case st.typ == wire.Execute:
			st.portal = s.portalForMessage(i, body)
		}
	}
}

// newPortal returns the portal that a Bind message creates.
func (s *session) newPortal(stmt *statement, bind []byte) *portal {
	name, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	p := &portal{name: string(name)}
	p.entry.portal = p
	if stmt == nil {
		return p
	}
	class := s.classifyStatement(stmt)
	text := unrecordableText
	if stmt.textLen <= maxHeldBytes {
		text = string(stmt.text())
	}
	if p.entry.text = statementTextToRecord(&class, text); len(p.entry.text) > entryOverhead {
		p.entry.text = unique.Make(p.entry.text).Value() // a batch can bind the statement thousands of times
	}
	// A portal outlives its statement, and must not keep a long one in memory. A cursor command cannot
	// be repeated: the cursor may be closed, or would be reopened. DEALLOCATE would drop other clients' statements.
	if p.tooLong = len(stmt.body)+len(rest) > maxHeldBytes; !p.tooLong && class.Reason != route.ReasonCursor && !onlyDeallocates(&class) {
		p.bound = &boundStatement{stmt, slices.Clone(rest)}
	}
	if class.SetsOnly && !isRecordable(p.entry.text) && route.SetsOnlyGivenValues(stmt.text()) {
		p.entry.bound = p.bound
	}
	return p
}

// portalForMessage returns the portal that the batch's message at the given index refers to, or nil if
// the portal is unknown. The body argument begins with the portal's name.
func (s *session) portalForMessage(index int, body []byte) *portal {
	name, _, _ := wire.CString(body)
	for i := index - 1; i >= 0; i-- {
		if st := &s.cycle.steps[i]; st.typ == wire.Bind && st.portal != nil && st.portal.name == string(name) {
			return st.portal
		}
	}
	return s.recordedTxn.findPortal(string(name))
}

func (tr *recordedTxn) findPortal(name string) *portal {
	i := slices.IndexFunc(tr.portals, func(p *portal) bool { return p.name == name })
	if i < 0 {
		return nil
	}
	return tr.portals[i]
}

// removePortal forgets the named portal. It also removes the recorded statement that ran in the
// portal, unless that statement is still needed to recreate the transaction.
func (tr *recordedTxn) removePortal(name string) {
	p := tr.findPortal(name)
	if p == nil {
		return
	}
	tr.portals = slices.DeleteFunc(tr.portals, func(other *portal) bool { return other == p })
	if i := slices.IndexFunc(tr.entries, func(d recordedStatement) bool { return d.portal == p }); i >= 0 {
		tr.entries[i].portal = nil
		if tr.entries[i].text == "" || tr.entries[i].text == readPlaceholder && tr.countReads() > 1 {
			tr.entries = slices.Delete(tr.entries, i, i+1)
		}
	}
}

// recordPortals records which portals a successful batch created, executed and closed, so that they
// can be recreated on another server.
func (tr *recordedTxn) recordPortals(s *session) {
	if s.cycle.class.Frees&route.PinCursor != 0 { // the SQL command CLOSE can also close protocol-level portals
		for _, p := range tr.portals {
			p.bound = nil
		}
	}
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		switch p := st.portal; {
		case st.typ == wire.Query && st.action == actionForward:
			tr.removePortal("")
		case p == nil:
		case st.typ == wire.Bind:
			if tr.removePortal(p.name); len(tr.portals) == maxTranscriptEntries {
				tr.incomplete = true
				break
			}
			tr.portals = append(tr.portals, p)
		case st.typ == wire.Close:
			tr.removePortal(p.name)
		default:
			if !p.started {
				tr.appendRecordedStatement(p.entry)
			}
			p.started, p.completed = true, !st.suspended
		}
	}
}

// restorablePortals returns the names of the portals that can be recreated on another server, each
// quoted and preceded by a comma. The second result is true if a move would lose an unfinished
// unnamed portal that the next batch may still use. The argument says whether the next batch
// replaces the unnamed portal.
func (tr *recordedTxn) restorablePortals(replaced bool) (names string, lost bool) {
	for _, p := range tr.portals {
		switch {
		case p.name == "":
			lost = !replaced && (p.bound != nil || p.tooLong) && !p.completed
		case p.isRestorable():
			names += ",'" + p.name + "'"
		}
	}
	return names, lost
}

// isRestorable reports whether a named portal can be recreated on another server.
func (p *portal) isRestorable() bool {
	return p.bound != nil && p.completed && strings.Trim(p.name, safeNameChars) == ""
}

const safeNameChars = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-."
