package session

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// simpleRead is a batch of one statement that is known to do nothing but read, in one of the forms
// that drivers send:
//
//   - Query
//   - Parse, Bind, [Describe,] Execute, Sync, for the unnamed statement
//   - Bind, [Describe,] Execute, Sync, for a named statement
//
// The portal is unnamed and runs to completion.
type simpleRead struct {
	stmt          *prepared.Statement // nil for a simple-protocol Query message
	parsedAt      uint64              // when the client prepared stmt, if it is named
	text          []byte
	bindTail      []byte // the part of the Bind message after the portal name and the statement name
	expectedTypes string // message types of the expected response, without DataRow

	class       *route.Class // shared, never modified
	fingerprint route.Fingerprint
}

// These messages end a simple read in the extended protocol.
const (
	executeSyncMessages   = "E\x00\x00\x00\x09\x00\x00\x00\x00\x00" + "S\x00\x00\x00\x04"
	describePortalMessage = "D\x00\x00\x00\x06P\x00"
)

// matchSimpleRead reports whether the client's buffer holds exactly one simple read, and if so
// fills in r.
func (s *session) matchSimpleRead(r *simpleRead) bool {
	return s.matchSimpleMessages(r) && (r.stmt != nil && r.stmt.ASCII || sqltext.IsASCII(r.text) || s.settings.SendsNamesAsInCatalog())
}

func (s *session) matchSimpleMessages(r *simpleRead) bool {
	catalog := s.db.Catalog()
	s.reuse.CatalogID = catalog.ID()
	typ, body, rest := cutMessage(s.front.In.Bytes())
	switch {
	case catalog == nil || len(body) == 0:
		return false
	case typ == wire.Query:
		text, trailing, ok := wire.CString(body)
		*r = simpleRead{text: text, expectedTypes: "TCZ"}
		if ok && len(trailing)+len(rest) == 0 {
			r.class, r.fingerprint = catalog.IdentifyRead(text, s.front.In.Space())
		}
		return r.class != nil
	case body[0] != 0: // the message creates a named statement or portal
		return false
	case typ == wire.Parse:
		typ, bind, rest := cutMessage(rest)
		return typ == wire.Bind && bytes.HasPrefix(bind, []byte{0, 0}) && r.matchExecuteAndSync(rest, "12CZ", "12TCZ") && s.matchSimpleParse(r, body[1:], catalog)
	case typ == wire.Bind:
		name, values, _ := wire.CString(body[1:])
		st := s.statements.Named(string(name))
		if st == nil {
			return false
		}
		k := st.Classify(catalog)
		*r = simpleRead{stmt: st, parsedAt: s.statements.ParsedAt(string(name)), text: st.SQL(), bindTail: values, class: &k.Class, fingerprint: st.Fingerprint(k)}
		return r.matchExecuteAndSync(rest, "2CZ", "2TCZ") && k.IsSimpleRead && !st.HadConflict.Load() &&
			!s.settings.MayHaveBeenReadDifferently(st) && !s.settings.HasOtherConstants(st)
	}
	return false
}

// matchSimpleParse reports whether a Parse message prepares a single statement that only reads. If
// so, it stores the statement in r. The argument body is the part of the message after the
// statement name.
func (s *session) matchSimpleParse(r *simpleRead, body []byte, catalog *route.Catalog) (simple bool) {
	if st := s.statements.Unnamed; st != nil && bytes.Equal(st.Body, body) {
		k := st.Classify(catalog)
		r.text, simple, r.class, r.fingerprint = st.SQL(), k.IsSimpleRead, &k.Class, st.Fingerprint(k)
	} else if text, types, ok := wire.CString(body); ok && !catalog.HasCodeForParameters(types) {
		r.text = text
		r.class, r.fingerprint = catalog.IdentifyRead(r.text, s.front.In.Space())
		simple = r.class != nil
	}
	if simple {
		r.stmt = s.statements.ParseUnnamed("", body, s.db.ChangeCount(), false)
	}
	return simple
}

// matchExecuteAndSync reports whether the remaining bytes of the request are Execute and Sync, optionally
// preceded by Describe. It sets r.expectedTypes accordingly.
func (r *simpleRead) matchExecuteAndSync(rest []byte, expected, expectedWithDescribe string) bool {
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

// cutMessage splits the first message off data. typ is 0 if the message is incomplete or invalid.
func cutMessage(data []byte) (typ byte, body, rest []byte) {
	typ, size, ok, _ := wire.Header(data) // an invalid header is reported later, when the general path reads the message
	if !ok || size > len(data) {
		return 0, nil, nil
	}
	return typ, wire.Body(data[:size]), data[size:]
}

// isPreparedOn reports whether the read can run on c without preparing a statement first.
func (r *simpleRead) isPreparedOn(c *backend.Conn) bool {
	return c.Statements.Own == nil && (r.stmt == nil || r.stmt.Unnamed || c.Statements.HasSince(r.stmt.ID, r.parsedAt))
}

// bytesForServer returns the bytes to send to the server. They are the client's request, except that
// a prepared statement's name is replaced by the name that the proxy uses on servers. The result
// may use the buffer's free space.
func (r *simpleRead) bytesForServer(in *wire.Buffer) []byte {
	request := in.Bytes()
	if r.stmt == nil || r.stmt.Unnamed {
		return request
	}
	_, _, rest := cutMessage(request)
	head := wire.AppendBindHead(in.Space()[:0], nil, r.stmt.Name, len(r.bindTail))
	return append(head, request[len(request)-len(rest)-len(r.bindTail):]...)
}

// isCompleteResponse reports whether data is exactly the expected response: it has no error, notice
// or ParameterStatus, and ends with an idle ReadyForQuery.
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

// simpleReadClass is the classification of a statement that does nothing but read.
var simpleReadClass = route.Class{Kind: route.Read, Reason: route.ReasonRead}
