package request

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// SimpleRead is a batch of one statement that is known to do nothing but read, in one of the forms
// that drivers send:
//
//   - Query
//   - Parse, Bind, [Describe,] Execute, Sync, for the unnamed statement
//   - Bind, [Describe,] Execute, Sync, for a named statement
//
// The portal is unnamed and runs to completion.
type SimpleRead struct {
	Stmt          *prepared.Statement // nil for a simple-protocol Query message
	ParsedAt      uint64              // when the client prepared stmt, if it is named
	Text          []byte
	bindTail      []byte // the part of the Bind message after the portal name and the statement name
	expectedTypes string // message types of the expected response, without DataRow

	Class       *route.Class // shared, never modified
	Fingerprint route.Fingerprint
}

// These messages end a simple read in the extended protocol.
const (
	ExecuteSyncMessages   = "E\x00\x00\x00\x09\x00\x00\x00\x00\x00" + "S\x00\x00\x00\x04"
	DescribePortalMessage = "D\x00\x00\x00\x06P\x00"
)

// Match reports whether a client's buffer holds exactly one simple read, and if so describes it in r.
func (r *SimpleRead) Match(in *wire.Buffer, settings *clientsettings.State, statements *prepared.Set, catalog *route.Catalog, ddlCount uint64) bool {
	return r.matchMessages(in, settings, statements, catalog, ddlCount) && (r.Stmt != nil && r.Stmt.ASCII || sqltext.IsASCII(r.Text) || settings.SendsNamesAsInCatalog())
}

func (r *SimpleRead) matchMessages(in *wire.Buffer, settings *clientsettings.State, statements *prepared.Set, catalog *route.Catalog, ddlCount uint64) bool {
	typ, body, rest := CutMessage(in.Bytes())
	switch {
	case catalog == nil || len(body) == 0:
		return false
	case typ == wire.Query:
		text, trailing, ok := wire.CString(body)
		*r = SimpleRead{Text: text, expectedTypes: "TCZ"}
		if ok && len(trailing)+len(rest) == 0 {
			r.Class, r.Fingerprint = catalog.IdentifyRead(text, in.Space())
		}
		return r.Class != nil
	case body[0] != 0: // the message creates a named statement or portal
		return false
	case typ == wire.Parse:
		typ, bind, rest := CutMessage(rest)
		return typ == wire.Bind && bytes.HasPrefix(bind, []byte{0, 0}) && r.matchExecuteAndSync(rest, "12CZ", "12TCZ") && r.matchSimpleParse(body[1:], in.Space(), statements, catalog, ddlCount)
	case typ == wire.Bind:
		name, values, _ := wire.CString(body[1:])
		st := statements.Named(string(name))
		if st == nil {
			return false
		}
		k := st.Classify(catalog)
		*r = SimpleRead{Stmt: st, ParsedAt: statements.ParsedAt(string(name)), Text: st.SQL(), bindTail: values, Class: &k.Class, Fingerprint: st.Fingerprint(k)}
		return r.matchExecuteAndSync(rest, "2CZ", "2TCZ") && k.IsSimpleRead && !st.HadConflict.Load() &&
			!settings.MayHaveBeenReadDifferently(st) && !settings.HasOtherConstants(st)
	}
	return false
}

// matchSimpleParse reports whether a Parse message prepares a single statement that only reads. If
// so, it stores the statement in r. The argument body is the part of the message after the
// statement name.
func (r *SimpleRead) matchSimpleParse(body, space []byte, statements *prepared.Set, catalog *route.Catalog, ddlCount uint64) (simple bool) {
	if st := statements.Unnamed; st != nil && bytes.Equal(st.Body, body) {
		k := st.Classify(catalog)
		r.Text, simple, r.Class, r.Fingerprint = st.SQL(), k.IsSimpleRead, &k.Class, st.Fingerprint(k)
	} else if text, types, ok := wire.CString(body); ok && !catalog.HasCodeForParameters(types) {
		r.Text = text
		r.Class, r.Fingerprint = catalog.IdentifyRead(r.Text, space)
		simple = r.Class != nil
	}
	if simple {
		r.Stmt = statements.ParseUnnamed("", body, ddlCount, false)
	}
	return simple
}

// matchExecuteAndSync reports whether the remaining bytes of the request are Execute and Sync, optionally
// preceded by Describe. It sets r.expectedTypes accordingly.
func (r *SimpleRead) matchExecuteAndSync(rest []byte, expected, expectedWithDescribe string) bool {
	switch string(rest) {
	case ExecuteSyncMessages:
		r.expectedTypes = expected
	case DescribePortalMessage + ExecuteSyncMessages:
		r.expectedTypes = expectedWithDescribe
	default:
		return false
	}
	return true
}

// CutMessage splits the first message off data. typ is 0 if the message is incomplete or invalid.
func CutMessage(data []byte) (typ byte, body, rest []byte) {
	typ, size, ok, _ := wire.Header(data) // an invalid header is reported later, when the general path reads the message
	if !ok || size > len(data) {
		return 0, nil, nil
	}
	return typ, wire.Body(data[:size]), data[size:]
}

// IsPreparedOn reports whether the read can run on c without preparing a statement first.
func (r *SimpleRead) IsPreparedOn(c *backend.Conn) bool {
	return c.Statements.Own == nil && (r.Stmt == nil || r.Stmt.Unnamed || c.Statements.HasSince(r.Stmt.ID, r.ParsedAt))
}

// BytesForServer returns the bytes to send to the server. They are the client's request, except that
// a prepared statement's name is replaced by the name that the proxy uses on servers. The result
// may use the buffer's free space.
func (r *SimpleRead) BytesForServer(in *wire.Buffer) []byte {
	request := in.Bytes()
	if r.Stmt == nil || r.Stmt.Unnamed {
		return request
	}
	_, _, rest := CutMessage(request)
	head := wire.AppendBindHead(in.Space()[:0], nil, r.Stmt.Name, len(r.bindTail))
	return append(head, request[len(request)-len(rest)-len(r.bindTail):]...)
}

// IsCompleteResponse reports whether data is exactly the expected response: it has no error, notice
// or ParameterStatus, and ends with an idle ReadyForQuery.
func (r *SimpleRead) IsCompleteResponse(data []byte) bool {
	for expected := r.expectedTypes; ; {
		typ, body, rest := CutMessage(data)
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

// SimpleReadClass is the classification of a statement that does nothing but read.
var SimpleReadClass = route.Class{Kind: route.Read, Reason: route.ReasonRead}
