package auth

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

func malformedError(format string, args ...any) *Error {
	return &Error{sqlstate.ProtocolViolation, "malformed SCRAM message", fmt.Sprintf(format, args...)}
}

// messageReader parses a SCRAM message: attributes such as "r=nonce", separated by commas. It keeps
// the first error, and every read after that returns an empty value.
type messageReader struct {
	rest string
	err  error
}

// newMessageReader returns a reader for a client's message. The reader starts with an error if the
// message is empty or contains a NUL byte.
func newMessageReader(text []byte) messageReader {
	m := messageReader{rest: string(text)}
	if len(text) == 0 {
		m.fail(malformedError("The message is empty."))
	} else if strings.ContainsRune(m.rest, 0) {
		m.fail(malformedError("Message length does not match input length."))
	}
	return m
}

func (m *messageReader) fail(err error) {
	if m.err == nil {
		m.rest, m.err = "", err
	}
}

// peek returns the next byte without consuming it, or 0 at the end.
func (m *messageReader) peek() byte {
	if m.rest == "" {
		return 0
	}
	return m.rest[0]
}

// readComma consumes a comma. If another byte comes next, it records an error; the detail argument
// is a format string for that byte.
func (m *messageReader) readComma(detail string) {
	if m.peek() != ',' {
		m.fail(malformedError(detail, quoteByte(m.peek())))
		return
	}
	m.rest = m.rest[1:]
}

// readAttribute returns the value of the next attribute, which must have the given name.
func (m *messageReader) readAttribute(name byte) string {
	if m.peek() != name {
		m.fail(malformedError("Expected attribute \"%c\" but found \"%s\".", name, quoteByte(m.peek())))
		return ""
	}
	_, value := m.readAnyAttribute()
	return value
}

// readAnyAttribute returns the name and value of the next attribute.
func (m *messageReader) readAnyAttribute() (name byte, value string) {
	name = m.peek()
	switch {
	case name == 0:
		m.fail(malformedError("Attribute expected, but found end of string."))
	case (name < 'A' || name > 'Z') && (name < 'a' || name > 'z'):
		m.fail(malformedError("Attribute expected, but found invalid character \"%s\".", quoteByte(name)))
	case !strings.HasPrefix(m.rest[1:], "="):
		m.fail(malformedError("Expected character \"=\" for attribute \"%c\".", name))
	}
	if m.err != nil {
		return 0, ""
	}
	value, m.rest, _ = strings.Cut(m.rest[2:], ",")
	return name, value
}

// quoteByte formats a byte from an unauthenticated client for messages and logs. Anything but
// printable ASCII is shown in hex, because its encoding is unknown.
func quoteByte(c byte) string {
	if c >= 0x21 && c <= 0x7e {
		return fmt.Sprintf("'%c'", c)
	}
	return fmt.Sprintf("0x%02x", c)
}

// sanitizeText truncates text for messages and logs, and replaces anything but printable ASCII by
// "?".
func sanitizeText(text string) string {
	const maxLen = 30
	return strings.Map(func(c rune) rune {
		if c >= 0x21 && c <= 0x7e {
			return c
		}
		return '?'
	}, text[:min(maxLen, len(text))])
}

// isValidNonce reports whether text has only the characters that a SCRAM nonce may contain.
func isValidNonce(text string) bool {
	for i := range len(text) {
		if c := text[i]; c < 0x21 || c > 0x7e || c == ',' {
			return false
		}
	}
	return true
}
