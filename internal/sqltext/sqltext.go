// Package sqltext brings a client's SQL text into the form that package route reads. That depends on the session's encoding
// and on how it writes strings. The package does no I/O.
package sqltext

import (
	"slices"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/route"
)

// MaxLen is the length of the longest text that is analyzed.
const MaxLen = 4 << 20

// Syntax holds the session settings that affect how SQL text is tokenized.
type Syntax struct {
	StandardStrings bool           // standard_conforming_strings
	Encoding        route.Encoding // client_encoding
}

// DefaultSyntax is PostgreSQL's default.
var DefaultSyntax = Syntax{StandardStrings: true}

// ApplyParameter updates d from a parameter that the server has reported.
func (d *Syntax) ApplyParameter(name, value string) {
	switch name {
	case "standard_conforming_strings":
		d.StandardStrings = value == "on"
	case "client_encoding":
		d.Encoding = route.EncodingOf(value)
	}
}

// Mask returns the text in the form that package route reads, and whether it can be split into
// tokens. See route.Encoding.Mask.
func (x Syntax) Mask(text []byte) ([]byte, bool) {
	if x.Encoding == route.EncodingASCIISafe {
		return text, true
	}
	return x.Encoding.Mask(text)
}

// Masked is like Mask, for a text whose class already says whether it could be read.
func (x Syntax) Masked(text []byte) []byte {
	text, _ = x.Mask(text)
	return text
}

// Reading is what the classification of a text depends on, besides the catalog.
type Reading struct {
	Syntax
	MasksNames bool // names that are not ASCII cannot be compared with the catalog's
}

// DefaultReading is how most sessions read every text.
var DefaultReading = Reading{Syntax: DefaultSyntax}

// MaskForCatalog is like Mask, but also masks the names that could be taken for others.
func (r Reading) MaskForCatalog(text []byte) ([]byte, bool) {
	if r.MasksNames {
		return route.MaskNonASCII(text)
	}
	return r.Mask(text)
}

// Unreadable is the class of SQL text that the proxy cannot scan. Such a statement may have
// any effect and create any session state.
var Unreadable = route.Class{
	Reason: route.ReasonUnreadable, Pin: route.PinUnread, CopyIn: true, Prepared: route.PreparedAny, Currval: true, Nextval: true,
}

// Identify is like route.Identify. But the text of a prepared statement can be longer than
// MaxLen, and analyzing it would stall the event loop, so it is then only scanned.
func Identify(text []byte, standardStrings bool, c *route.Catalog) (route.Class, route.Fingerprint) {
	if len(text) <= MaxLen {
		return route.Identify(text, standardStrings, c)
	}
	scan := route.NewLongText(c)
	for piece := range slices.Chunk(text, 256<<10) {
		scan.Add(piece)
	}
	class := Unreadable
	class.Pin, class.Lasting = route.PinNone, true
	return route.Join(class, scan.Class()), route.Unparsable
}

// IsASCII reports whether a text means the same in every encoding.
func IsASCII(text []byte) bool {
	for _, c := range text {
		if c >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
