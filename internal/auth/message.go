package auth

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

func malformedError(format string, args ...any) *Error {
	return &Error{sqlstate.ProtocolViolation, "malformed SCRAM message", fmt.Sprintf(format, args...)}
}

// messageReader is what is still to be read of a SCRAM message: attributes like "r=nonce",
// separated by commas. The first error stays, and everything read after it is empty.
type messageReader struct {
	rest string
	err  error
}

// newMessageReader checks what a client sent as a whole.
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

// peek is the first byte that is still to be read, 0 at the end.
func (m *messageReader) peek() byte {
	if m.rest == "" {
		return 0
	}
	return m.rest[0]
}

// readComma reads one, or says what stands there instead.
func (m *messageReader) readComma(detail string) {
	if m.peek() != ',' {
		m.fail(malformedError(detail, quoteByte(m.peek())))
		return
	}
	m.rest = m.rest[1:]
}

// readAttribute reads the one that has to come here.
func (m *messageReader) readAttribute(name byte) string {
	if m.peek() != name {
		m.fail(malformedError("Expected attribute \"%c\" but found \"%s\".", name, quoteByte(m.peek())))
		return ""
	}
	_, value := m.readAnyAttribute()
	return value
}

// readAnyAttribute reads an attribute of whatever name.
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

// quoteByte shows a byte from a client who has proved nothing: what is not ASCII may
// be of any encoding, and stays out of messages and logs.
func quoteByte(c byte) string {
	if c >= 0x21 && c <= 0x7e {
		return fmt.Sprintf("'%c'", c)
	}
	return fmt.Sprintf("0x%02x", c)
}

// sanitizeText does the same for a text, and cuts it.
func sanitizeText(text string) string {
	const maxLen = 30
	return strings.Map(func(c rune) rune {
		if c >= 0x21 && c <= 0x7e {
			return c
		}
		return '?'
	}, text[:min(maxLen, len(text))])
}

// isValidNonce reports whether text may be part of one.
func isValidNonce(text string) bool {
	for i := range len(text) {
		if c := text[i]; c < 0x21 || c > 0x7e || c == ',' {
			return false
		}
	}
	return true
}
