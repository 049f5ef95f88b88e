package auth

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

func malformed(format string, args ...any) *Error {
	return &Error{sqlstate.ProtocolViolation, "malformed SCRAM message", fmt.Sprintf(format, args...)}
}

// message is what is still to be read of a SCRAM message: attributes like "r=nonce",
// separated by commas. The first error stays, and everything read after it is empty.
type message struct {
	rest string
	err  error
}

// begin checks what a client sent as a whole.
func begin(text []byte) message {
	m := message{rest: string(text)}
	if len(text) == 0 {
		m.fail(malformed("The message is empty."))
	} else if strings.ContainsRune(m.rest, 0) {
		m.fail(malformed("Message length does not match input length."))
	}
	return m
}

func (m *message) fail(err error) {
	if m.err == nil {
		m.rest, m.err = "", err
	}
}

// next is the first byte that is still to be read, 0 at the end.
func (m *message) next() byte {
	if m.rest == "" {
		return 0
	}
	return m.rest[0]
}

// comma reads one, or says what stands there instead.
func (m *message) comma(detail string) {
	if m.next() != ',' {
		m.fail(malformed(detail, printable(m.next())))
		return
	}
	m.rest = m.rest[1:]
}

// attribute reads the one that has to come here.
func (m *message) attribute(name byte) string {
	if m.next() != name {
		m.fail(malformed("Expected attribute \"%c\" but found \"%s\".", name, printable(m.next())))
		return ""
	}
	_, value := m.any()
	return value
}

// any reads an attribute of whatever name.
func (m *message) any() (name byte, value string) {
	name = m.next()
	switch {
	case name == 0:
		m.fail(malformed("Attribute expected, but found end of string."))
	case (name < 'A' || name > 'Z') && (name < 'a' || name > 'z'):
		m.fail(malformed("Attribute expected, but found invalid character \"%s\".", printable(name)))
	case !strings.HasPrefix(m.rest[1:], "="):
		m.fail(malformed("Expected character \"=\" for attribute \"%c\".", name))
	}
	if m.err != nil {
		return 0, ""
	}
	value, m.rest, _ = strings.Cut(m.rest[2:], ",")
	return name, value
}

// printable shows a byte from a client who has proved nothing: what is not ASCII may
// be of any encoding, and stays out of messages and logs.
func printable(c byte) string {
	if c >= 0x21 && c <= 0x7e {
		return fmt.Sprintf("'%c'", c)
	}
	return fmt.Sprintf("0x%02x", c)
}

// printableText does the same for a text, and cuts it.
func printableText(text string) string {
	const most = 30
	return strings.Map(func(c rune) rune {
		if c >= 0x21 && c <= 0x7e {
			return c
		}
		return '?'
	}, text[:min(most, len(text))])
}

// isNonce reports whether text may be part of one.
func isNonce(text string) bool {
	for i := range len(text) {
		if c := text[i]; c < 0x21 || c > 0x7e || c == ',' {
			return false
		}
	}
	return true
}
