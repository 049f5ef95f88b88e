package session

import (
	"bytes"
	"encoding/binary"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/wire"
)

// A server rejects a message that is badly terminated or has an invalid byte sequence
// (pq_getmsgstring and pq_getmsgend in libpq/pqformat.c). Such a message has no effect, and does
// not even drop the unnamed statement. A statement can fail with the same SQLSTATEs while it runs,
// so the proxy checks the message itself to tell the two cases apart.

// isWellFormedQuery reports whether the body of a Query is known to be correctly terminated and
// validly encoded.
func (s *clientSettings) isWellFormedQuery(body []byte) bool {
	text, rest, ok := wire.CString(body)
	return ok && len(rest) == 0 && s.isValidlyEncoded(text)
}

// isWellFormedParse reports whether the body of a Parse after the name is known to be well formed:
// validly encoded text followed by a list of parameter types.
func (s *clientSettings) isWellFormedParse(body []byte) bool {
	text, rest, ok := wire.CString(body)
	return ok && len(rest) >= 2 && len(rest) == 2+4*int(binary.BigEndian.Uint16(rest)) && s.isValidlyEncoded(text)
}

// isValidlyEncoded reports whether text is known to be valid in the client's encoding. Non-ASCII
// text can be checked only if the server's encoding is UTF8 and no conversion applies.
func (s *clientSettings) isValidlyEncoded(text []byte) bool {
	if !bytes.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return true
	}
	client, _ := s.reportedParam("client_encoding")
	server, _ := s.reportedParam("server_encoding")
	return server == "UTF8" && (client == "UTF8" || client == "SQL_ASCII") && utf8.Valid(text)
}
