package wire_test

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgproto3/v2"
	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/wire"
)

// These tests use pgproto3, an independent encoder and decoder, as their oracle. It panics on some
// input, so the decode helpers turn panics into errors.

// decodeAsClient decodes one backend message with pgproto3. Trailing bytes are an error.
func decodeAsClient(msg []byte) (_ pgproto3.BackendMessage, err error) {
	defer recoverAsError(&err)
	r := bytes.NewReader(msg)
	m, err := pgproto3.NewFrontend(pgproto3.NewChunkReader(r), nil).Receive()
	return m, checkFullyRead(r, err)
}

// decodeAsServer decodes one frontend message with pgproto3.
func decodeAsServer(msg []byte) (_ pgproto3.FrontendMessage, err error) {
	defer recoverAsError(&err)
	r := bytes.NewReader(msg)
	m, err := pgproto3.NewBackend(pgproto3.NewChunkReader(r), nil).Receive()
	return m, checkFullyRead(r, err)
}

// decodeStartup decodes a startup packet with pgproto3.
func decodeStartup(packet []byte) (_ pgproto3.FrontendMessage, err error) {
	defer recoverAsError(&err)
	r := bytes.NewReader(packet)
	m, err := pgproto3.NewBackend(pgproto3.NewChunkReader(r), nil).ReceiveStartupMessage()
	return m, checkFullyRead(r, err)
}

func checkFullyRead(r *bytes.Reader, err error) error {
	if err == nil && r.Len() > 0 {
		err = fmt.Errorf("%d bytes left", r.Len())
	}
	return err
}

func recoverAsError(err *error) {
	if v := recover(); v != nil {
		*err = fmt.Errorf("the oracle panicked: %v", v)
	}
}

// encodeMessage encodes m with pgproto3.
func encodeMessage(t testing.TB, m interface {
	Encode(dst []byte) ([]byte, error)
},
) []byte {
	t.Helper()
	msg, err := m.Encode(nil)
	if err != nil {
		t.Fatal(err)
	}
	return msg
}

// checkFraming checks that msg is one whole message of type typ.
func checkFraming(t rapid.TB, msg []byte, typ byte) {
	t.Helper()
	got, size, ok, err := wire.Header(msg)
	if err != nil || !ok || got != typ || size != len(msg) {
		t.Fatalf("Header(%x) = %q, %d, %v, %v; want %q, %d", msg, got, size, ok, err, typ, len(msg))
	}
}

var (
	// anyText generates strings without a zero byte.
	anyText      = rapid.Map(rapid.SliceOfN(rapid.ByteRange(1, 255), 0, 40), func(b []byte) string { return string(b) })
	nonEmptyText = rapid.Map(rapid.SliceOfN(rapid.ByteRange(1, 255), 1, 40), func(b []byte) string { return string(b) })
	anyBytes     = rapid.SliceOfN(rapid.Byte(), 0, 40)
	// existingBytes generates the prior contents of a buffer, which appending must preserve.
	existingBytes = rapid.SliceOfN(rapid.Byte(), 0, 8)
)

// TestFrontendMessages checks that wire encodes each frontend message to the same bytes as
// pgproto3, and that pgproto3 decodes it correctly.
func TestFrontendMessages(t *testing.T) {
	for name, draw := range map[string]func(*rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage){
		"Query": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			sql := anyText.Draw(t, "sql")
			return func(b []byte) []byte { return wire.AppendQuery(b, sql) }, &pgproto3.Query{String: sql}
		},
		"Sync": func(*rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			return func(b []byte) []byte { return wire.AppendEmpty(b, wire.Sync) }, &pgproto3.Sync{}
		},
		"Flush": func(*rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			return func(b []byte) []byte { return wire.AppendEmpty(b, wire.Flush) }, &pgproto3.Flush{}
		},
		"Terminate": func(*rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			return wire.AppendTerminate, &pgproto3.Terminate{}
		},
		"FunctionCall": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			oid := rapid.Uint32().Draw(t, "oid")
			return func(b []byte) []byte { return wire.AppendFunctionCall(b, oid) },
				&pgproto3.FunctionCall{Function: oid, ArgFormatCodes: []uint16{}, Arguments: [][]byte{}, ResultFormatCode: 1}
		},
		"Parse": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			m := &pgproto3.Parse{
				Name: anyText.Draw(t, "name"), Query: anyText.Draw(t, "query"),
				ParameterOIDs: rapid.SliceOfN(rapid.Uint32(), 0, 5).Draw(t, "types"),
			}
			if len(m.ParameterOIDs) == 0 {
				m.ParameterOIDs = nil
			}
			_, rest, _ := wire.CString(wire.Body(mustEncode(t, m)))
			m.Name = anyText.Draw(t, "other name")
			return func(b []byte) []byte { return wire.AppendParse(b, m.Name, rest) }, m
		},
		"Describe": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			name := anyText.Draw(t, "name")
			return func(b []byte) []byte { return wire.AppendTarget(b, wire.Describe, name) },
				&pgproto3.Describe{ObjectType: 'S', Name: name}
		},
		"Close": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			name := anyText.Draw(t, "name")
			return func(b []byte) []byte { return wire.AppendTarget(b, wire.Close, name) },
				&pgproto3.Close{ObjectType: 'S', Name: name}
		},
		"Close of a portal": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			name := anyText.Draw(t, "name")
			return func(b []byte) []byte { return wire.AppendClosePortal(b, name) },
				&pgproto3.Close{ObjectType: 'P', Name: name}
		},
		"Execute": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			name := anyText.Draw(t, "name")
			return func(b []byte) []byte { return wire.AppendExecute(b, name) }, &pgproto3.Execute{Portal: name}
		},
		"Bind": func(t *rapid.T) (func([]byte) []byte, pgproto3.FrontendMessage) {
			m := anyBind(t)
			portal, rest, _ := wire.CString(wire.Body(mustEncode(t, m)))
			_, rest, _ = wire.CString(rest)
			m.PreparedStatement = anyText.Draw(t, "other name")
			return func(b []byte) []byte {
				return append(wire.AppendBindHead(b, portal, m.PreparedStatement, len(rest)), rest...)
			}, m
		},
	} {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				add, want := draw(t)
				msg := appendedBytes(t, add)
				theirs := mustEncode(t, want)
				if !bytes.Equal(msg, theirs) {
					t.Fatalf("%x, pgproto3 writes %x", msg, theirs)
				}
				checkFraming(t, msg, msg[0])
				got, err := decodeAsServer(msg)
				if diff := cmp.Diff(want, got); err != nil || diff != "" {
					t.Fatalf("pgproto3 reads %x: %v %s", msg, err, diff)
				}
			})
		})
	}
}

func anyBind(t *rapid.T) *pgproto3.Bind {
	m := &pgproto3.Bind{DestinationPortal: anyText.Draw(t, "portal"), PreparedStatement: anyText.Draw(t, "name")}
	if n := rapid.IntRange(0, 4).Draw(t, "parameters"); n > 0 {
		m.ParameterFormatCodes = rapid.SliceOfN(rapid.Int16Range(0, 1), n, n).Draw(t, "formats")
		m.Parameters = rapid.SliceOfN(anyBytes, n, n).Draw(t, "values")
	}
	m.ResultFormatCodes = rapid.SliceOfN(rapid.Int16Range(0, 1), 1, 3).Draw(t, "results")
	return m
}

// TestBackendMessages is like TestFrontendMessages for the messages sent to clients.
func TestBackendMessages(t *testing.T) {
	for name, draw := range map[string]func(*rapid.T) (func([]byte) []byte, pgproto3.BackendMessage){
		"ReadyForQuery": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			status := rapid.SampledFrom([]byte{wire.Idle, wire.InTx, wire.Failed}).Draw(t, "status")
			return func(b []byte) []byte { return wire.AppendReadyForQuery(b, status) }, &pgproto3.ReadyForQuery{TxStatus: status}
		},
		"ParseComplete": func(*rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			return func(b []byte) []byte { return wire.AppendEmpty(b, wire.ParseComplete) }, &pgproto3.ParseComplete{}
		},
		"CloseComplete": func(*rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			return func(b []byte) []byte { return wire.AppendEmpty(b, wire.CloseComplete) }, &pgproto3.CloseComplete{}
		},
		"ParameterStatus": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			name, value := anyText.Draw(t, "name"), anyText.Draw(t, "value")
			return func(b []byte) []byte { return wire.AppendParameterStatus(b, name, value) },
				&pgproto3.ParameterStatus{Name: name, Value: value}
		},
		"BackendKeyData": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			pid, key := rapid.Uint32().Draw(t, "pid"), rapid.SliceOfN(rapid.Byte(), 4, 4).Draw(t, "key")
			return func(b []byte) []byte { return wire.AppendBackendKeyData(b, pid, key) },
				&pgproto3.BackendKeyData{ProcessID: pid, SecretKey: uint32(key[0])<<24 | uint32(key[1])<<16 | uint32(key[2])<<8 | uint32(key[3])}
		},
		"RowDescription": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			columns, m := rapid.SliceOfN(anyText, 1, 5).Draw(t, "columns"), &pgproto3.RowDescription{}
			for _, name := range columns {
				m.Fields = append(m.Fields, pgproto3.FieldDescription{Name: []byte(name), DataTypeOID: 25, DataTypeSize: -1, TypeModifier: -1})
			}
			return func(b []byte) []byte { return wire.AppendRowDescription(b, columns) }, m
		},
		"DataRow": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			values, m := rapid.SliceOfN(anyText, 1, 5).Draw(t, "values"), &pgproto3.DataRow{}
			for _, v := range values {
				m.Values = append(m.Values, []byte(v))
			}
			return func(b []byte) []byte { return wire.AppendDataRow(b, values...) }, m
		},
		"CommandComplete": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			tag := anyText.Draw(t, "tag")
			return func(b []byte) []byte { return wire.AppendCommandComplete(b, tag) }, &pgproto3.CommandComplete{CommandTag: []byte(tag)}
		},
		"AuthenticationOk": func(*rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			return wire.AppendAuthenticationOk, &pgproto3.AuthenticationOk{}
		},
		"ErrorResponse": func(t *rapid.T) (func([]byte) []byte, pgproto3.BackendMessage) {
			e := wire.Error{
				Severity: rapid.SampledFrom([]string{"", "ERROR", "FATAL"}).Draw(t, "severity"),
				Code:     nonEmptyText.Draw(t, "code"), Message: nonEmptyText.Draw(t, "message"),
				Detail: anyText.Draw(t, "detail"), Hint: anyText.Draw(t, "hint"),
			}
			severity := e.Severity
			if severity == "" {
				severity = "ERROR"
			}
			return e.Append, &pgproto3.ErrorResponse{
				Severity: severity, SeverityUnlocalized: severity, Code: e.Code, Message: e.Message, Detail: e.Detail, Hint: e.Hint,
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				add, want := draw(t)
				msg := appendedBytes(t, add)
				theirs := mustEncode(t, want)
				if !bytes.Equal(msg, theirs) {
					t.Fatalf("%x, pgproto3 writes %x", msg, theirs)
				}
				checkFraming(t, msg, msg[0])
				got, err := decodeAsClient(msg)
				if diff := cmp.Diff(want, got); err != nil || diff != "" {
					t.Fatalf("pgproto3 reads %x: %v %s", msg, err, diff)
				}
			})
		})
	}
}

// appendedBytes calls add on a buffer with random contents, checks that they are preserved and
// returns the added bytes.
func appendedBytes(t *rapid.T, add func([]byte) []byte) []byte {
	before := existingBytes.Draw(t, "before")
	all := add(bytes.Clone(before))
	if !bytes.HasPrefix(all, before) {
		t.Fatalf("appending to %x made %x", before, all)
	}
	return all[len(before):]
}

func mustEncode(t *rapid.T, m interface {
	Encode(dst []byte) ([]byte, error)
},
) []byte {
	msg, err := m.Encode(nil)
	if err != nil {
		t.Fatal(err)
	}
	return msg
}

// TestEveryType checks each message type constant against the type byte that pgproto3 uses.
func TestEveryType(t *testing.T) {
	for typ, m := range map[byte]pgproto3.FrontendMessage{
		wire.Bind: &pgproto3.Bind{}, wire.Close: &pgproto3.Close{}, wire.CopyData: &pgproto3.CopyData{},
		wire.CopyDone: &pgproto3.CopyDone{}, wire.CopyFail: &pgproto3.CopyFail{}, wire.Describe: &pgproto3.Describe{},
		wire.Execute: &pgproto3.Execute{}, wire.Flush: &pgproto3.Flush{}, wire.FunctionCall: &pgproto3.FunctionCall{},
		wire.Parse: &pgproto3.Parse{}, wire.Password: &pgproto3.PasswordMessage{}, wire.Query: &pgproto3.Query{},
		wire.Sync: &pgproto3.Sync{}, wire.Terminate: &pgproto3.Terminate{},
	} {
		if msg := encodeMessage(t, m); msg[0] != typ {
			t.Errorf("%v begins with %q, not %q", reflect.TypeOf(m), msg[0], typ)
		}
	}
	for typ, m := range map[byte]pgproto3.BackendMessage{
		wire.Authentication: &pgproto3.AuthenticationOk{}, wire.BackendKeyData: &pgproto3.BackendKeyData{},
		wire.BindComplete: &pgproto3.BindComplete{}, wire.CloseComplete: &pgproto3.CloseComplete{},
		wire.CommandComplete: &pgproto3.CommandComplete{}, wire.CopyBothResponse: &pgproto3.CopyBothResponse{},
		wire.CopyInResponse: &pgproto3.CopyInResponse{}, wire.CopyOutResponse: &pgproto3.CopyOutResponse{},
		wire.DataRow: &pgproto3.DataRow{}, wire.EmptyQueryResponse: &pgproto3.EmptyQueryResponse{},
		wire.ErrorResponse: &pgproto3.ErrorResponse{}, wire.FunctionCallResponse: &pgproto3.FunctionCallResponse{},
		wire.NoData: &pgproto3.NoData{}, wire.NoticeResponse: &pgproto3.NoticeResponse{},
		wire.NotificationResponse: &pgproto3.NotificationResponse{}, wire.ParameterDescription: &pgproto3.ParameterDescription{},
		wire.ParameterStatus: &pgproto3.ParameterStatus{}, wire.ParseComplete: &pgproto3.ParseComplete{},
		wire.PortalSuspended: &pgproto3.PortalSuspended{}, wire.ReadyForQuery: &pgproto3.ReadyForQuery{},
		wire.RowDescription: &pgproto3.RowDescription{},
	} {
		if msg := encodeMessage(t, m); msg[0] != typ {
			t.Errorf("%v begins with %q, not %q", reflect.TypeOf(m), msg[0], typ)
		}
	}
}

// TestStartup checks that wire decodes the startup messages that pgproto3 encodes.
func TestStartup(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		user := nonEmptyText.Draw(t, "user")
		params := rapid.MapOfN(nonEmptyText, anyText, 0, 5).Draw(t, "params")
		params["user"] = user
		packet := mustEncode(t, &pgproto3.StartupMessage{ProtocolVersion: wire.Version30, Parameters: params})
		if size, ok, err := wire.StartupLen(packet); err != nil || !ok || size != len(packet) {
			t.Fatalf("StartupLen = %d, %v, %v for %d bytes", size, ok, err, len(packet))
		}
		s, err := wire.ParseStartup(packet)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(params, startupParams(s), ignoreDefault(params)); diff != "" {
			t.Fatal(diff)
		}
		if s.Version != wire.Version30 || s.User != user {
			t.Fatalf("version %x, user %q", s.Version, s.User)
		}
	})
}

// startupParams converts s to a parameter map like pgproto3's. Protocol options get empty values,
// because wire keeps only their names.
func startupParams(s wire.Startup) map[string]string {
	all := map[string]string{"user": s.User, "database": s.Database}
	for _, p := range s.Params {
		all[p.Name] = p.Value
	}
	for _, name := range s.Options {
		all[name] = ""
	}
	return all
}

// ignoreDefault makes a comparison ignore the values of protocol options, and the database if the
// client gave none.
func ignoreDefault(given map[string]string) cmp.Option {
	return cmp.FilterPath(func(p cmp.Path) bool {
		if len(p) < 2 {
			return false
		}
		name := p[1].(cmp.MapIndex).Key().String()
		return name == "database" && given["database"] == "" || len(name) >= 5 && name[:5] == "_pq_."
	}, cmp.Ignore())
}

func TestStartupRequests(t *testing.T) {
	for code, m := range map[uint32]pgproto3.FrontendMessage{
		wire.SSLRequestCode:    &pgproto3.SSLRequest{},
		wire.GSSENCRequestCode: &pgproto3.GSSEncRequest{},
		wire.CancelRequestCode: &pgproto3.CancelRequest{},
	} {
		packet := encodeMessage(t, m)
		if size, ok, err := wire.StartupLen(packet); err != nil || !ok || size != len(packet) || wire.StartupCode(packet) != code {
			t.Errorf("%T: %d, %v, %v, code %d", m, size, ok, err, wire.StartupCode(packet))
		}
	}
}

func TestCancelRequest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := &pgproto3.CancelRequest{ProcessID: rapid.Uint32().Draw(t, "pid"), SecretKey: rapid.Uint32().Draw(t, "key")}
		packet := mustEncode(t, want)
		pid, key, ok := wire.CancelRequest(packet)
		if !ok || pid != want.ProcessID || len(key) != 4 {
			t.Fatalf("CancelRequest(%x) = %d, %x, %v", packet, pid, key, ok)
		}
		if again := appendedBytes(t, func(b []byte) []byte { return wire.AppendCancelRequest(b, pid, key) }); !bytes.Equal(again, packet) {
			t.Fatalf("%x, pgproto3 writes %x", again, packet)
		}
		got, err := decodeStartup(packet)
		if diff := cmp.Diff(pgproto3.FrontendMessage(want), got); err != nil || diff != "" {
			t.Fatalf("pgproto3 reads %x: %v %s", packet, err, diff)
		}
	})
}

// TestField checks that Field finds every field of an ErrorResponse that pgproto3 encodes, and that
// ReplaceField changes only one.
func TestField(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &pgproto3.ErrorResponse{
			Severity: anyText.Draw(t, "S"), SeverityUnlocalized: anyText.Draw(t, "V"), Code: anyText.Draw(t, "C"),
			Message: anyText.Draw(t, "M"), Detail: anyText.Draw(t, "D"), Hint: anyText.Draw(t, "H"), Where: anyText.Draw(t, "W"),
			ConstraintName: anyText.Draw(t, "n"), Routine: anyText.Draw(t, "R"),
		}
		msg := mustEncode(t, m)
		for field, want := range map[byte]string{
			'S': m.Severity, 'V': m.SeverityUnlocalized, 'C': m.Code, 'M': m.Message, 'D': m.Detail, 'H': m.Hint,
			'W': m.Where, 'n': m.ConstraintName, 'R': m.Routine, 'P': "", 'z': "",
		} {
			if got := wire.Field(msg, field); string(got) != want {
				t.Fatalf("field %q is %q, want %q", field, got, want)
			}
		}
		other := anyText.Draw(t, "other message")
		if m.Message == "" {
			other = "" // an empty field is omitted, so it cannot be replaced
		}
		changed := wire.ReplaceField(msg, 'M', func(old string) string {
			if old != m.Message {
				t.Fatalf("asked to replace %q, the message is %q", old, m.Message)
			}
			return other
		})
		checkFraming(t, changed, wire.ErrorResponse)
		want := *m
		want.Message = other
		got, err := decodeAsClient(changed)
		if diff := cmp.Diff(pgproto3.BackendMessage(&want), got); err != nil || diff != "" {
			t.Fatalf("pgproto3 reads %x: %v %s", changed, err, diff)
		}
	})
}

func TestFunctionResult(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &pgproto3.FunctionCallResponse{Result: anyBytes.Draw(t, "result")}
		if rapid.Bool().Draw(t, "null") {
			m.Result = nil
		}
		got, err := wire.FunctionResult(mustEncode(t, m))
		if err != nil || !bytes.Equal(got, m.Result) || (got == nil) != (m.Result == nil) {
			t.Fatalf("FunctionResult of %x = %x, %v", m.Result, got, err)
		}
	})
}
