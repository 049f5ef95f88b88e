package wire_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgproto3/v2"

	"github.com/lsnproxy/lsnproxy/wire"
)

// buildMessage returns a complete message with the given type and body.
func buildMessage(typ byte, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{typ}, uint32(4+len(body))), body...)
}

// FuzzHeader splits a byte stream into messages, as the relay does. It must stop at the end of the
// input, at a truncated message or at an invalid length.
func FuzzHeader(f *testing.F) {
	f.Fuzz(func(t *testing.T, b []byte) {
		for rest := b; ; {
			typ, size, ok, err := wire.Header(rest)
			if err != nil {
				n := binary.BigEndian.Uint32(rest[1:])
				if ok || !errors.Is(err, wire.ErrFraming) || n >= 4 && n <= wire.MaxMessage {
					t.Fatalf("Header(%x): %v, %v", rest[:5], ok, err)
				}
				return
			}
			if ok != (len(rest) >= wire.HeaderLen) {
				t.Fatalf("Header of %d bytes: %v", len(rest), ok)
			}
			if !ok || size > len(rest) {
				return
			}
			if size < wire.HeaderLen || typ != rest[0] {
				t.Fatalf("Header(%x) = %q, %d", rest[:5], typ, size)
			}
			if !bytes.Equal(buildMessage(typ, wire.Body(rest[:size])), rest[:size]) {
				t.Fatalf("type and body of %x do not make it up", rest[:size])
			}
			rest = rest[size:]
		}
	})
}

// FuzzStartup parses arbitrary first packets. pgproto3 must decode the same parameters from any
// startup message that wire accepts.
func FuzzStartup(f *testing.F) {
	f.Fuzz(func(t *testing.T, b []byte) {
		size, ok, err := wire.StartupLen(b)
		if err != nil || !ok {
			if ok || err != nil && !errors.Is(err, wire.ErrFraming) {
				t.Fatalf("StartupLen: %v, %v", ok, err)
			}
			return
		}
		if size < 8 || size > wire.MaxStartup {
			t.Fatalf("StartupLen = %d", size)
		}
		if size > len(b) {
			return
		}
		packet := b[:size]
		s, err := wire.ParseStartup(packet)
		if s.Version != wire.StartupCode(packet) {
			t.Fatalf("version %x, code %x", s.Version, wire.StartupCode(packet))
		}
		if err != nil || s.Version>>16 != 3 {
			return
		}
		if s.User == "" || s.Database == "" {
			t.Fatalf("user %q, database %q", s.User, s.Database)
		}
		if s.Version != wire.Version30 {
			return // pgproto3 supports only protocol 3.0
		}
		theirs, err := decodeStartup(packet)
		if err != nil {
			t.Fatalf("pgproto3 does not take what was taken: %v", err)
		}
		given := theirs.(*pgproto3.StartupMessage).Parameters
		if diff := cmp.Diff(given, startupParams(s), ignoreDefault(given)); diff != "" {
			t.Fatal(diff)
		}
	})
}

func FuzzCancelRequest(f *testing.F) {
	f.Fuzz(func(t *testing.T, rest []byte) {
		packet := buildStartupPacket(wire.CancelRequestCode, string(rest))
		pid, key, ok := wire.CancelRequest(packet)
		if want := len(rest) >= 8 && len(rest) <= 4+256; ok != want {
			t.Fatalf("%d bytes of process id and key: %v", len(rest), ok)
		}
		if ok && !bytes.Equal(wire.AppendCancelRequest(nil, pid, key), packet) {
			t.Fatalf("%d and %x do not make up %x", pid, key, packet)
		}
	})
}

func FuzzCString(f *testing.F) {
	f.Fuzz(func(t *testing.T, b []byte) {
		s, rest, ok := wire.CString(b)
		switch {
		case ok != bytes.Contains(b, []byte{0}):
			t.Fatalf("CString(%x): %v", b, ok)
		case !ok && !bytes.Equal(rest, b):
			t.Fatalf("CString(%x) took something", b)
		case ok && (bytes.Contains(s, []byte{0}) || !bytes.Equal(append(append(bytes.Clone(s), 0), rest...), b)):
			t.Fatalf("CString(%x) = %x, %x", b, s, rest)
		}
	})
}

// FuzzField checks that Field agrees with pgproto3 on every ErrorResponse that pgproto3 can decode
// and that has no repeated field.
func FuzzField(f *testing.F) {
	f.Fuzz(func(t *testing.T, body []byte) {
		msg := buildMessage(wire.ErrorResponse, body)
		var found [256][]byte
		for field := range 256 {
			found[field] = wire.Field(msg, byte(field))
		}
		if found[0] != nil {
			t.Fatalf("the terminator as a field: %q", found[0])
		}
		theirs, err := decodeAsClient(msg)
		if err != nil || hasRepeatedField(body) {
			return
		}
		e := theirs.(*pgproto3.ErrorResponse)
		for field, want := range map[byte]string{
			'S': e.Severity, 'V': e.SeverityUnlocalized, 'C': e.Code, 'M': e.Message, 'D': e.Detail, 'H': e.Hint,
			'q': e.InternalQuery, 'W': e.Where, 's': e.SchemaName, 't': e.TableName, 'c': e.ColumnName,
			'd': e.DataTypeName, 'n': e.ConstraintName, 'F': e.File, 'R': e.Routine,
		} {
			if string(found[field]) != want {
				t.Fatalf("field %q is %q, pgproto3 reads %q", field, found[field], want)
			}
		}
		for field, want := range e.UnknownFields {
			if string(found[field]) != want {
				t.Fatalf("field %q is %q, pgproto3 reads %q", field, found[field], want)
			}
		}
	})
}

// hasRepeatedField reports whether an ErrorResponse body contains the same field type twice.
func hasRepeatedField(body []byte) bool {
	var seen [256]bool
	for field := range bytes.SplitSeq(body, []byte{0}) {
		if len(field) == 0 {
			return false
		}
		if seen[field[0]] {
			return true
		}
		seen[field[0]] = true
	}
	return false
}

// FuzzReplaceField checks that the result is always a correctly framed message, and that in a
// well-formed message only the given field changes.
func FuzzReplaceField(f *testing.F) {
	f.Fuzz(func(t *testing.T, body []byte, field byte, value string) {
		if bytes.Contains([]byte(value), []byte{0}) {
			return // a field cannot contain a zero byte
		}
		msg := buildMessage(wire.ErrorResponse, body)
		out := wire.ReplaceField(msg, field, func(string) string { return value })
		checkFraming(t, out, wire.ErrorResponse)
		if _, err := decodeAsClient(msg); err != nil {
			return
		}
		if _, err := decodeAsClient(out); err != nil {
			t.Fatalf("%x became %x: %v", msg, out, err)
		}
		for other := range 256 {
			was, is := wire.Field(msg, byte(other)), wire.Field(out, byte(other))
			want := string(was)
			if byte(other) == field && was != nil {
				want = value
			}
			if string(is) != want {
				t.Fatalf("field %q is %q, want %q", byte(other), is, want)
			}
		}
	})
}

// FuzzFunctionResult checks that FunctionResult agrees with pgproto3. NULL is checked separately,
// because pgproto3 mishandles it on 64-bit machines.
func FuzzFunctionResult(f *testing.F) {
	f.Fuzz(func(t *testing.T, body []byte) {
		msg := buildMessage(wire.FunctionCallResponse, body)
		value, err := wire.FunctionResult(msg)
		if bytes.HasPrefix(body, []byte{0xff, 0xff, 0xff, 0xff}) {
			if value != nil || (err == nil) != (len(body) == 4) {
				t.Fatalf("NULL and %d bytes: %x, %v", len(body)-4, value, err)
			}
			return
		}
		theirs, theirErr := decodeAsClient(msg)
		if (err == nil) != (theirErr == nil) {
			t.Fatalf("FunctionResult(%x): %v, pgproto3: %v", body, err, theirErr)
		}
		if err == nil && !bytes.Equal(value, theirs.(*pgproto3.FunctionCallResponse).Result) {
			t.Fatalf("FunctionResult(%x) = %x", body, value)
		}
	})
}
