package session

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// simpleRead is a batch that runs one statement of which all there is to say is that it reads
// (route.Mere), in one of the forms that drivers send:
//
//	Query
//	Parse, Bind, [Describe,] Execute, Sync     of the unnamed statement
//	Bind, [Describe,] Execute, Sync            of one that has a name
//
// The portal is the unnamed one, and is run to its end.
type simpleRead struct {
	stmt          *statement // nil for a Query
	parsedAt      uint64     // when the client has parsed stmt, if it has a name
	text          []byte
	bindTail      []byte // of a Bind: what follows the names
	expectedTypes string // the types of the messages that answer it, but for rows

	class *route.Class // shared, never modified
}

// What ends the extended forms.
const (
	executeSyncMessages   = "E\x00\x00\x00\x09\x00\x00\x00\x00\x00" + "S\x00\x00\x00\x04"
	describePortalMessage = "D\x00\x00\x00\x06P\x00"
)

// matchSimpleRead reports whether the client's buffer holds a mere read and nothing else, and fills r in.
func (s *session) matchSimpleRead(r *simpleRead) bool {
	catalog := s.db.Catalog()
	s.catalogID = catalog.ID()
	typ, body, rest := cutMessage(s.clientIn.Bytes())
	switch {
	case catalog == nil || len(body) == 0:
		return false
	case typ == wire.Query:
		text, trailing, ok := wire.CString(body)
		*r = simpleRead{text: text, expectedTypes: "TCZ"}
		if ok && len(trailing)+len(rest) == 0 {
			r.class = catalog.LookUpRead(text, s.clientIn.Space())
		}
		return r.class != nil
	case body[0] != 0: // a statement or a portal with a name is made
		return false
	case typ == wire.Parse:
		typ, bind, rest := cutMessage(rest)
		return typ == wire.Bind && bytes.HasPrefix(bind, []byte{0, 0}) && r.matchTail(rest, "12CZ", "12TCZ") && s.matchSimpleParse(r, body[1:], catalog)
	case typ == wire.Bind:
		name, values, _ := wire.CString(body[1:])
		st := s.statements[string(name)]
		if st == nil {
			return false
		}
		k := st.classFor(catalog)
		*r = simpleRead{stmt: st, parsedAt: s.parsedAt[string(name)], text: st.text(), bindTail: values, class: &k.class}
		return r.matchTail(rest, "2CZ", "2TCZ") && k.isSimpleRead && !st.hadConflict.Load()
	}
	return false
}

// matchSimpleParse reports whether the body of a Parse, behind the name, is that of a mere read, and
// makes that r's statement.
func (s *session) matchSimpleParse(r *simpleRead, body []byte, catalog *route.Catalog) (simple bool) {
	if st := s.unnamed; st != nil && bytes.Equal(st.body, body) {
		k := st.classFor(catalog)
		r.text, simple, r.class = st.text(), k.isSimpleRead, &k.class
	} else if text, types, ok := wire.CString(body); ok && !catalog.HasCodeForParameters(types) {
		r.text = text
		r.class = catalog.LookUpRead(r.text, s.clientIn.Space())
		simple = r.class != nil
	}
	if simple {
		r.stmt = s.unnamedStatementFor("", body)
	}
	return simple
}

// matchTail reports whether rest is what may follow a Bind, and notes what is due without and with a Describe.
func (r *simpleRead) matchTail(rest []byte, expected, expectedWithDescribe string) bool {
	switch string(rest) {
	case executeSyncMessages:
		r.expectedTypes = expected
	case describePortalMessage + executeSyncMessages:
		r.expectedTypes = expectedWithDescribe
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

// isPreparedOn reports whether a connection has what the read needs prepared.
func (r *simpleRead) isPreparedOn(c *backend.Conn) bool {
	return c.Statements.Own == nil && (r.stmt == nil || r.stmt.unnamed || c.Statements.HasSince(r.stmt.id, r.parsedAt))
}

// serverRequest returns what is sent for the read, which lies in the client's buffer: the same, but
// for the name of a statement. It may use the room behind that.
func (r *simpleRead) serverRequest(in *wire.Buffer) []byte {
	request := in.Bytes()
	if r.stmt == nil || r.stmt.unnamed {
		return request
	}
	_, _, rest := cutMessage(request)
	head := wire.AppendBindHead(in.Space()[:0], nil, r.stmt.name, len(r.bindTail))
	return append(head, request[len(request)-len(rest)-len(r.bindTail):]...)
}

// isCompleteResponse reports whether data is all that is due and nothing else: no error, no notice, no word
// of a setting, and the server is idle behind it.
func (r *simpleRead) isCompleteResponse(data []byte) bool {
	for expected := r.expectedTypes; ; {
		typ, body, rest := cutMessage(data)
		switch data = rest; {
		case typ == wire.DataRow && expected[0] == wire.CommandComplete:
		case typ != expected[0]:
			return false
		case typ == wire.ReadyForQuery:
			return len(rest) == 0 && len(body) == 1 && body[0] == wire.Idle
		default:
			expected = expected[1:]
		}
	}
}

// simpleReadClass is the class of a mere read.
var simpleReadClass = route.Class{Kind: route.Read, Reason: route.ReasonRead}
