package clientsettings

import (
	"bytes"
	"encoding/binary"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// StandardStrings is the setting that decides how a server reads a backslash in a string.
const StandardStrings = "standard_conforming_strings"

// SendsNamesAsInCatalog reports whether names that are not ASCII have the same bytes in the client's
// statements as in the catalog. That has them in UTF-8, or unconverted if the database is SQL_ASCII.
func (s *State) SendsNamesAsInCatalog() bool {
	client, _ := s.LastReported("client_encoding")
	server, _ := s.LastReported("server_encoding")
	return client == "UTF8" || server == "SQL_ASCII" || client == "SQL_ASCII" && server == "UTF8"
}

// ReadingOf returns how the session reads a text. The encoding does not matter if the text is ASCII.
func (s *State) ReadingOf(ascii bool) sqltext.Reading {
	if ascii {
		return sqltext.Reading{Syntax: sqltext.Syntax{StandardStrings: s.Syntax.StandardStrings}}
	}
	return sqltext.Reading{Syntax: s.Syntax, MasksNames: s.Syntax.Encoding == route.EncodingASCIISafe && !s.SendsNamesAsInCatalog()}
}

// Classify returns the class of a prepared statement apart from the session's state.
func (s *State) Classify(st *prepared.Statement, names *route.Catalog) *prepared.Class {
	reading := s.ReadingOf(st.ASCII)
	reading.StandardStrings = s.parsedWithStandardStrings(st)
	return st.ClassifyAs(names, reading)
}

// parsedWithStandardStrings returns the value of standard_conforming_strings under which servers prepare st.
func (s *State) parsedWithStandardStrings(st *prepared.Statement) bool {
	if st.Settings == nil || st.Settings == s.CurrentAtParse() {
		return s.Syntax.StandardStrings
	}
	value, changed := st.Settings.Values[StandardStrings]
	if !changed {
		value = s.Current.Begun[StandardStrings]
	}
	return value != "off"
}

// MayHaveBeenReadDifferently reports whether the session's syntax has changed since it prepared st, in
// a way that can move the end of a string. The statement may then read other tables than its class says.
func (s *State) MayHaveBeenReadDifferently(st *prepared.Statement) bool {
	changed := st.HasDefaultSyntax() != (s.Syntax == sqltext.DefaultSyntax) ||
		st.Settings != s.Current.AtParse && s.parsedWithStandardStrings(st) != s.Syntax.StandardStrings
	return changed && bytes.IndexByte(st.SQL(), '\\') >= 0
}

// Sanitize replaces each non-ASCII character in the text with "?", unless client_encoding is UTF8.
func (s *State) Sanitize(text string) string {
	isUTF8 := s.Current.Of("client_encoding") == "UTF8"
	return string(bytes.Map(func(r rune) rune {
		if r >= utf8.RuneSelf && !isUTF8 {
			return '?'
		}
		return r
	}, []byte(text)))
}

// A server rejects a message that is badly terminated or has an invalid byte sequence
// (pq_getmsgstring and pq_getmsgend in libpq/pqformat.c). Such a message has no effect, and does
// not even drop the unnamed statement. A statement can fail with the same SQLSTATEs while it runs,
// so the proxy checks the message itself to tell the two cases apart.

// IsWellFormedQuery reports whether the body of a Query is known to be correctly terminated and
// validly encoded.
func (s *State) IsWellFormedQuery(body []byte) bool {
	text, rest, ok := wire.CString(body)
	return ok && len(rest) == 0 && s.IsValidlyEncoded(text)
}

// IsWellFormedParse reports whether the body of a Parse after the name is known to be well formed:
// validly encoded text followed by a list of parameter types.
func (s *State) IsWellFormedParse(body []byte) bool {
	text, rest, ok := wire.CString(body)
	return ok && len(rest) >= 2 && len(rest) == 2+4*int(binary.BigEndian.Uint16(rest)) && s.IsValidlyEncoded(text)
}

// IsValidlyEncoded reports whether text is known to be valid in the client's encoding. Non-ASCII
// text can be checked only if the server's encoding is UTF8 and no conversion applies.
func (s *State) IsValidlyEncoded(text []byte) bool {
	if !bytes.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return true
	}
	client, _ := s.LastReported("client_encoding")
	server, _ := s.LastReported("server_encoding")
	return server == "UTF8" && (client == "UTF8" || client == "SQL_ASCII") && utf8.Valid(text)
}
