package wire

import "bytes"

// Error is an error or notice that the proxy itself sends to a client, with the SQLSTATE that
// PostgreSQL would use ("Error and Notice Message Fields" in the manual).
type Error struct {
	Severity string // ERROR or FATAL; ERROR if empty
	Code     string // SQLSTATE
	Message  string
	Detail   string
	Hint     string
}

// Error returns the message followed by the SQLSTATE.
func (e *Error) Error() string { return e.Message + " (SQLSTATE " + e.Code + ")" }

// Append appends e as an ErrorResponse.
func (e *Error) Append(dst []byte) []byte { return e.append(dst, ErrorResponse) }

// AppendNotice appends e as a NoticeResponse. e.Severity should be a notice severity, such as
// WARNING.
func (e *Error) AppendNotice(dst []byte) []byte { return e.append(dst, NoticeResponse) }

func (e *Error) append(dst []byte, typ byte) []byte {
	severity := e.Severity
	if severity == "" {
		severity = "ERROR"
	}
	start := len(dst)
	dst = beginMessage(dst, typ)
	for _, f := range []struct {
		field byte
		value string
	}{{'S', severity}, {'V', severity}, {'C', e.Code}, {'M', e.Message}, {'D', e.Detail}, {'H', e.Hint}} {
		if f.value != "" {
			dst = append(append(append(dst, f.field), f.value...), 0)
		}
	}
	return endMessage(append(dst, 0), start)
}

// DecodeError returns the SQLSTATE, message, detail and hint of a complete ErrorResponse. It leaves the severity empty.
func DecodeError(msg []byte) *Error {
	return &Error{Code: string(Field(msg, 'C')), Message: string(Field(msg, 'M')), Detail: string(Field(msg, 'D')), Hint: string(Field(msg, 'H'))}
}

// Field returns the value of one field of a complete ErrorResponse or NoticeResponse message. The
// result is empty if the message lacks that field.
func Field(msg []byte, field byte) []byte {
	b := Body(msg)
	for len(b) > 0 && b[0] != 0 {
		value, rest, ok := CString(b[1:])
		if !ok {
			return nil
		}
		if b[0] == field {
			return value
		}
		b = rest
	}
	return nil
}

// ReplaceField returns a copy of the ErrorResponse msg with one field's value
// changed by the function f.
func ReplaceField(msg []byte, field byte, f func(string) string) []byte {
	out := beginMessage(make([]byte, 0, len(msg)+32), msg[0])
	b := Body(msg)
	for len(b) > 0 && b[0] != 0 {
		value, rest, ok := CString(b[1:])
		if !ok {
			return msg
		}
		v := string(value)
		if b[0] == field {
			v = f(v)
		}
		out = append(append(append(out, b[0]), v...), 0)
		b = rest
	}
	return endMessage(append(out, 0), 0)
}

// AddField returns a copy of a whole ErrorResponse or NoticeResponse with one more
// field.
func AddField(msg []byte, field byte, value string) []byte {
	out := append(beginMessage(nil, msg[0]), bytes.TrimSuffix(Body(msg), []byte{0})...)
	out = append(append(out, field), value...)
	return endMessage(append(out, 0, 0), 0)
}
