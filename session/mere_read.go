package session

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// mereRead is a batch that runs one statement of which all there is to say is that it reads
// (route.Mere), in one of the forms that drivers send:
//
//	Query
//	Parse, Bind, [Describe,] Execute, Sync     of the unnamed statement
//	Bind, [Describe,] Execute, Sync            of one that has a name
//
// The portal is the unnamed one, and is run to its end.
type mereRead struct {
	stmt   *statement // nil for a Query
	parsed uint64     // when the client has parsed stmt, if it has a name
	text   []byte
	values []byte // of a Bind: what follows the names
	due    string // the types of the messages that answer it, but for rows

	class *route.Class // shared, never modified
}

// What ends the extended forms.
const (
	executeAndSync = "E\x00\x00\x00\x09\x00\x00\x00\x00\x00" + "S\x00\x00\x00\x04"
	describePortal = "D\x00\x00\x00\x06P\x00"
)

// recognize reports whether the client's buffer holds a mere read and nothing else, and fills r in.
func (s *session) recognize(r *mereRead) bool {
	catalog := s.db.Catalog()
	s.catalogID = catalog.ID()
	typ, body, rest := cutMessage(s.in.Bytes())
	switch {
	case catalog == nil || len(body) == 0:
		return false
	case typ == wire.Query:
		text, behind, ok := wire.CString(body)
		*r = mereRead{text: text, due: "TCZ"}
		if ok && len(behind)+len(rest) == 0 {
			r.class = catalog.LookUpRead(text, s.in.Space())
		}
		return r.class != nil
	case body[0] != 0: // a statement or a portal with a name is made
		return false
	case typ == wire.Parse:
		typ, bind, rest := cutMessage(rest)
		return typ == wire.Bind && bytes.HasPrefix(bind, []byte{0, 0}) && r.endsWith(rest, "12CZ", "12TCZ") && s.parsesMere(r, body[1:], catalog)
	case typ == wire.Bind:
		name, values, _ := wire.CString(body[1:])
		st := s.statements[string(name)]
		if st == nil {
			return false
		}
		k := st.classifiedBy(catalog)
		*r = mereRead{stmt: st, parsed: s.parsedAt[string(name)], text: st.text(), values: values, class: &k.class}
		return r.endsWith(rest, "2CZ", "2TCZ") && k.mere && !st.conflicted.Load()
	}
	return false
}

// parsesMere reports whether the body of a Parse, behind the name, is that of a mere read, and
// makes that r's statement.
func (s *session) parsesMere(r *mereRead, body []byte, catalog *route.Catalog) (mere bool) {
	if st := s.unnamed; st != nil && bytes.Equal(st.body, body) {
		k := st.classifiedBy(catalog)
		r.text, mere, r.class = st.text(), k.mere, &k.class
	} else if text, types, ok := wire.CString(body); ok && !catalog.HasCodeForParameters(types) {
		r.text = text
		r.class = catalog.LookUpRead(r.text, s.in.Space())
		mere = r.class != nil
	}
	if mere {
		r.stmt = s.unnamedOf("", body)
	}
	return mere
}

// endsWith reports whether rest is what may follow a Bind, and notes what is due without and with a Describe.
func (r *mereRead) endsWith(rest []byte, due, described string) bool {
	switch string(rest) {
	case executeAndSync:
		r.due = due
	case describePortal + executeAndSync:
		r.due = described
	default:
		return false
	}
	return true
}

// cutMessage cuts the first message off data. Its type is 0 unless it is there whole.
func cutMessage(data []byte) (typ byte, body, rest []byte) {
	typ, size, ok, _ := wire.Header(data) // a task finds an error again
	if !ok || size > len(data) {
		return 0, nil, nil
	}
	return typ, wire.Body(data[:size]), data[size:]
}

// runsOn reports whether a connection has what the read needs prepared.
func (r *mereRead) runsOn(c *backend.Conn) bool {
	return c.Statements.Own == nil && (r.stmt == nil || r.stmt.unnamed || c.Statements.HasSince(r.stmt.id, r.parsed))
}

// forServer returns what is sent for the read, which lies in the client's buffer: the same, but
// for the name of a statement. It may use the room behind that.
func (r *mereRead) forServer(in *wire.Buffer) []byte {
	request := in.Bytes()
	if r.stmt == nil || r.stmt.unnamed {
		return request
	}
	_, _, rest := cutMessage(request)
	head := wire.AppendBindHead(in.Space()[:0], nil, r.stmt.name, len(r.values))
	return append(head, request[len(request)-len(rest)-len(r.values):]...)
}

// answeredBy reports whether data is all that is due and nothing else: no error, no notice, no word
// of a setting, and the server is idle behind it.
func (r *mereRead) answeredBy(data []byte) bool {
	for due := r.due; ; {
		typ, body, rest := cutMessage(data)
		switch data = rest; {
		case typ == wire.DataRow && due[0] == wire.CommandComplete:
		case typ != due[0]:
			return false
		case typ == wire.ReadyForQuery:
			return len(rest) == 0 && len(body) == 1 && body[0] == wire.Idle
		default:
			due = due[1:]
		}
	}
}

// mereClass is the class of a mere read.
var mereClass = route.Class{Kind: route.Read, Reason: route.ReasonRead}
