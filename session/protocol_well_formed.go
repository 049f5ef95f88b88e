package session

import (
	"bytes"
	"encoding/binary"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A server may fail to read a message: it has no end, or bytes that are no characters
// (pq_getmsgstring and pq_getmsgend in libpq/pqformat.c). Then it has done nothing, not
// even ended the unnamed statement. What it runs may fail with the same SQLSTATEs, so the
// message itself has to be looked at.

// isMalformedMessageCode reports whether a server fails to read messages with this SQLSTATE.
func isMalformedMessageCode(code string) bool {
	switch code {
	case sqlstate.ProtocolViolation, sqlstate.CharacterNotInRepertoire, sqlstate.UntranslatableCharacter:
		return true
	}
	return false
}

// isWellFormedQuery reports whether a server can read the body of a Query, as far as that can be
// told from here.
func (s *clientSettings) isWellFormedQuery(body []byte) bool {
	text, rest, ok := wire.CString(body)
	return ok && len(rest) == 0 && s.isValidlyEncoded(text)
}

// isWellFormedParse is the same of the body of a Parse behind the name: the text, and a list of
// types.
func (s *clientSettings) isWellFormedParse(body []byte) bool {
	text, rest, ok := wire.CString(body)
	return ok && len(rest) >= 2 && len(rest) == 2+4*int(binary.BigEndian.Uint16(rest)) && s.isValidlyEncoded(text)
}

// isValidlyEncoded reports whether a text is one in the client's encoding: what is not ASCII can be told
// in UTF8 only, and only if the server does not convert it.
func (s *clientSettings) isValidlyEncoded(text []byte) bool {
	if !bytes.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return true
	}
	client, _ := s.reportedParam("client_encoding")
	server, _ := s.reportedParam("server_encoding")
	return server == "UTF8" && (client == "UTF8" || client == "SQL_ASCII") && utf8.Valid(text)
}
