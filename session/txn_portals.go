package session

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A portal lives as long as its transaction, so one that was made on a follower has
// to be there when the transaction goes on on the leader: the client may describe
// and execute it again. What was executed to its end is executed again there. What was
// not has a snapshot of the follower's, as an open cursor has, and keeps the transaction
// from moving.

// portal is one of the client's, in a transaction on a follower.
type portal struct {
	name      string
	stmt      *statement // nil: it cannot be made anew
	bindTail  []byte     // of the Bind message what follows the names
	entryText string     // what is recorded when it is executed
	started   bool       // it has been
	completed bool       // to its end
}

// attachPortalsToSteps takes down what the gathered batch does with portals, before it is sent.
func (s *session) attachPortalsToSteps(b *batch) {
	if !b.complete && !b.leadingBegin { // the rest of it is not looked at
		s.transcript.portals = nil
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
			st.portal = s.portalForStep(i, body[1:])
		case st.typ == wire.Execute:
			st.portal = s.portalForStep(i, body)
		}
	}
}

// newPortal returns the portal that a Bind makes.
func (s *session) newPortal(stmt *statement, bind []byte) *portal {
	name, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	p := &portal{name: string(name)}
	if stmt == nil {
		return p
	}
	class := s.classifyStatement(stmt)
	text, _, _ := wire.CString(stmt.body)
	p.entryText = transcriptText(&class, string(text))
	if class.Reason != route.ReasonCursor { // that may be gone, or would be opened again
		p.stmt, p.bindTail = stmt, slices.Clone(rest)
	}
	return p
}

// portalForStep returns the portal that the step with a number finds under the name at the
// beginning of body; nil if it is not known.
func (s *session) portalForStep(index int, body []byte) *portal {
	name, _, _ := wire.CString(body)
	for i := index - 1; i >= 0; i-- {
		if st := &s.cycle.steps[i]; st.typ == wire.Bind && st.portal != nil && st.portal.name == string(name) {
			return st.portal
		}
	}
	return s.transcript.findPortal(string(name))
}

func (tr *transcript) findPortal(name string) *portal {
	i := slices.IndexFunc(tr.portals, func(p *portal) bool { return p.name == name })
	if i < 0 {
		return nil
	}
	return tr.portals[i]
}

// removePortal takes note that there is no portal of a name any more.
func (tr *transcript) removePortal(name string) {
	p := tr.findPortal(name)
	if p == nil {
		return
	}
	tr.portals = slices.DeleteFunc(tr.portals, func(other *portal) bool { return other == p })
	if i := slices.IndexFunc(tr.entries, func(d transcriptEntry) bool { return d.portal == p }); i >= 0 {
		tr.entries[i].portal = nil
		if tr.entries[i].text == "" || tr.entries[i].text == readPlaceholder && tr.countReads() > 1 {
			tr.entries = slices.Delete(tr.entries, i, i+1)
		}
	}
}

// recordPortals adds what was done by portals in a batch that was run without an error.
func (tr *transcript) recordPortals(s *session) {
	if s.cycle.class.Frees&route.PinCursor != 0 { // CLOSE is for portals, too
		for _, p := range tr.portals {
			p.stmt = nil
		}
	}
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		switch p := st.portal; {
		case st.typ == wire.Query && st.action == actionForward:
			tr.removePortal("")
		case p == nil:
		case st.typ == wire.Bind:
			tr.removePortal(p.name)
			tr.portals = append(tr.portals, p)
		case st.typ == wire.Close:
			tr.removePortal(p.name)
		default:
			if !p.started {
				tr.addEntry(transcriptEntry{text: p.entryText, portal: p})
			}
			p.started, p.completed = true, !st.suspended
		}
	}
}

// restorablePortals are the names of the portals that can be made anew, quoted and with a comma in
// front of each; lost reports whether one cannot that has no name, though the batch that
// is to come may go on with it.
func (tr *transcript) restorablePortals(replaced bool) (names string, lost bool) {
	for _, p := range tr.portals {
		switch {
		case p.name == "":
			lost = !replaced && p.stmt != nil && !p.completed
		case p.stmt != nil && p.completed && strings.Trim(p.name, safeNameChars) == "":
			names += ",'" + p.name + "'"
		}
	}
	return names, lost
}

const safeNameChars = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-."

// replacesUnnamedPortal reports whether the gathered batch ends the portal that has no name before
// it asks anything of it.
func (s *session) replacesUnnamedPortal() bool {
	for i := range s.cycle.steps {
		st := &s.cycle.steps[i]
		body := s.stepBody(st)
		if st.typ == wire.Describe && len(body) > 0 && st.targetType == 'P' {
			body = body[1:]
		}
		switch portal, _, _ := wire.CString(body); {
		case st.typ == wire.Query, st.typ == wire.Bind && len(portal) == 0:
			return true
		case st.typ == wire.Execute && len(portal) == 0, st.typ == wire.Describe && st.targetType == 'P' && len(portal) == 0:
			return false
		}
	}
	return false
}
