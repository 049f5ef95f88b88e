package route

import (
	"bytes"
	"strings"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// Encoding says how a client encoding forms multibyte characters, as far as that matters for finding
// the tokens of a text.
type Encoding uint8

const (
	// EncodingASCIISafe stands for all server encodings, in which every byte of a multibyte
	// character is above 0x7F.
	EncodingASCIISafe Encoding = iota
	encodingShiftJIS
	encodingShiftJIS2004
	encodingJohab
	encodingDoubleByte // a character of GB18030 with four bytes looks like two of these
)

// EncodingOf returns the Encoding for a value of client_encoding as a server reports it. In the
// client-only encodings (see PG_ENCODING_BE_LAST in mb/pg_wchar.h), the second byte of a character
// may look like ASCII, such as a backslash.
func EncodingOf(name string) Encoding {
	switch name {
	case "SJIS":
		return encodingShiftJIS
	case "SHIFT_JIS_2004":
		return encodingShiftJIS2004
	case "JOHAB":
		return encodingJohab
	case "BIG5", "GBK", "UHC", "GB18030":
		return encodingDoubleByte
	}
	return EncodingASCIISafe
}

// maskByte replaces the bytes of multibyte characters. It is valid in no encoding that is masked,
// nor in UTF-8.
const maskByte = 0xff

// Mask returns a text with the same tokens at the same offsets as sql, for the functions of this
// package. It replaces all bytes of non-ASCII characters by one that is not ASCII. Names with such
// characters are therefore unknown. The result is sql itself if there is nothing to replace, and ok
// is false if the tokens cannot be determined.
func (e Encoding) Mask(sql []byte) (masked []byte, ok bool) {
	if e == EncodingASCIISafe || lex.IsASCII(sql) {
		return sql, true
	}
	masked = bytes.Clone(sql)
	for i := 0; i < len(sql); i++ {
		switch c := sql[i]; {
		case c < 0x80, c == maskByte:
		case (e == encodingShiftJIS || e == encodingShiftJIS2004) && c >= 0xa1 && c <= 0xdf: // half-width katakana
			masked[i] = maskByte
		case i+1 == len(sql) || !e.isPlainPair(c, sql[i+1]):
			return sql, false
		default:
			masked[i], masked[i+1] = maskByte, maskByte
			i++
		}
	}
	return masked, !hasMaskedDollarTag(masked)
}

// MaskNonASCII is like Mask, for a text in an encoding like EncodingASCIISafe that is not UTF-8. The
// Catalog has its names in UTF-8, so a name in such a text could be taken for another.
func MaskNonASCII(sql []byte) (masked []byte, ok bool) {
	masked = bytes.Clone(sql)
	for i, c := range masked {
		if c >= 0x80 {
			masked[i] = maskByte
		}
	}
	return masked, !hasMaskedDollarTag(masked)
}

// isPlainPair reports whether every server takes two bytes for one character that is not ASCII, or
// rejects them.
func (e Encoding) isPlainPair(first, second byte) bool {
	switch {
	case first == 0x80, second < '0':
		return false
	case e == encodingJohab: // PostgreSQL applies the lengths of EUC, in which this byte begins three
		return first != 0x8f
	case e == encodingShiftJIS2004: // these are converted to a backslash and a tilde
		return first != 0x81 || second != 0x5f && second != 0xb0
	}
	return true
}

// hasMaskedDollarTag reports whether the text may have a dollar quote whose tag is masked. Different
// tags may then look the same.
func hasMaskedDollarTag(text []byte) bool {
	for _, conforming := range []bool{true, false} {
		l := lex.Lexer{Src: text, Conforming: conforming}
		for t := l.Next(); t.Kind != lex.TEnd; t = l.Next() {
			if token := text[t.From:t.To]; len(token) > 0 && token[0] == '$' {
				if tag, _, found := bytes.Cut(token[1:], []byte("$")); found && bytes.IndexByte(tag, maskByte) >= 0 {
					return true
				}
			}
		}
	}
	return false
}

// forgetMaskedName makes the class independent of Class.Name if that is masked, because different
// names of savepoints or prepared statements then look the same.
func (c *Class) forgetMaskedName() {
	if strings.IndexByte(c.Name, maskByte) < 0 {
		return
	}
	if c.Prepared != PreparedNone {
		c.Prepared = PreparedAny
	}
	if c.Reset == ResetDeallocate {
		c.Reset, c.Multi = ResetDeallocateAll, true // as for several DEALLOCATE statements, which the server tracks
	}
	if c.Savepoint != SavepointNone || c.Prepared != PreparedNone {
		c.Savepoint, c.Name = SavepointNone, ""
	}
}
