package route

import (
	"bytes"
	"maps"
	"strings"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// A name that is not ASCII can be compared with the Catalog's only if both are in UTF-8. Otherwise it
// stands for every object whose name has the same outline: the ASCII characters, and one maskByte for
// each run of others. The Catalog has the combined side effects of these objects under the outline.

// anyOutline begins every outline, and no name has this byte. Alone it stands for all names that are not ASCII.
const anyOutline = "\x00"

func appendOutline(dst, name []byte) []byte {
	dst = append(dst, anyOutline...)
	for i, c := range name {
		if c < utf8.RuneSelf {
			dst = append(dst, c)
		} else if i == 0 || name[i-1] < utf8.RuneSelf {
			dst = append(dst, maskByte)
		}
	}
	return dst
}

// appendOutlineOfWritten is appendOutline for a folded name in a statement. If the name may be too
// long in the server's encoding, its outline after truncation is unknown.
func appendOutlineOfWritten(dst, name []byte) []byte {
	longest := len(name)
	for _, c := range name {
		if c >= utf8.RuneSelf {
			longest += 2
		}
	}
	if longest > lex.MaxName {
		name = nil
	}
	return appendOutline(dst, name)
}

// mergeByOutline merges the values of the non-ASCII names in objects, for each outline and for anyOutline.
func mergeByOutline[T any](objects map[string]T, merge func(all, one T) T) map[string]T {
	merged := make(map[string]T)
	for name, value := range objects {
		ascii := lex.IsASCII(name)
		if !ascii {
			key := string(appendOutline(nil, []byte(name)))
			merged[key] = merge(merged[key], value)
		}
		if !ascii || len(name) > lex.MaxName-utf8.UTFMax { // truncation may have removed the other characters
			merged[anyOutline] = merge(merged[anyOutline], value)
		}
	}
	return merged
}

// pinsByOutline holds the session state that functions or relations may create.
type pinsByOutline map[string]effect

// of returns the session state for a folded name in a statement.
func (p pinsByOutline) of(name []byte) effect {
	var buf [lex.MaxName + 1]byte
	return p[string(appendOutlineOfWritten(buf[:0], name))].orNoEffect()
}

// summarizeNonASCIINames adds outlines to the tables that list only objects with side effects, and
// computes functionPins and relationPins.
func (b *catalogBuilder) summarizeNonASCIINames() {
	mergePins := func(all, e effect) effect {
		return all.orNoEffect().merge(effect{
			reason: ReasonRead, pin: e.pin, scopedPin: e.scopedPin, schemas: e.schemas,
			currval: e.currval, prepared: e.prepared, temporary: e.temporary, lasting: e.lasting,
		})
	}
	b.functionPins, b.relationPins = mergeByOutline(b.functions, mergePins), mergeByOutline(b.relations, mergePins)

	mergeEffects := func(all, e effect) effect { return all.orNoEffect().merge(e) }
	addOutlines(b.Catalog, b.types, mergeEffects)
	addOutlines(b.Catalog, b.writeEffects, mergeEffects)
	addOutlines(b.Catalog, b.columns, func(all, f columnFunction) columnFunction {
		return columnFunction{mergeEffects(all.effect, f.effect), all.ofRow || f.ofRow}
	})
}

// addOutlines adds the outlines of its non-ASCII names to one of the Catalog's tables, and their lower-case forms.
func addOutlines[T any](c *Catalog, table map[string]T, merge func(all, one T) T) {
	for name := range table {
		c.hasLegacyNames = c.hasLegacyNames || !utf8.ValidString(name)
	}
	outlines := mergeByOutline(table, merge)
	c.hasNonASCIINames = c.hasNonASCIINames || len(outlines) > 0
	lowered := make(map[string]T)
	for name, value := range table {
		if lower := strings.ToLower(name); lower != name && !lex.IsASCII(name) && utf8.ValidString(name) {
			lowered[lower] = merge(lowered[lower], value)
		}
	}
	for name, value := range lowered {
		table[name] = merge(table[name], value)
	}
	maps.Copy(table, outlines)
}

// appendImplicitCallKey appends the key for a folded name that is not ASCII, in the tables that have outlines.
func (c *Catalog) appendImplicitCallKey(dst, name []byte) []byte {
	switch {
	case c.hasLegacyNames || !utf8.Valid(name):
		return appendOutlineOfWritten(dst, name)
	case c.mayTruncate(string(name)):
		return append(dst, anyOutline...)
	}
	return append(dst, bytes.ToLower(name)...) // a server with a single-byte encoding folds these letters too
}

// mayTruncate reports whether the server may truncate a name that fits in UTF-8, because its encoding
// needs more bytes for a letter such as é.
func (c *Catalog) mayTruncate(name string) bool {
	size := 0
	for _, r := range name {
		if size++; r >= utf8.RuneSelf {
			size += c.bytesPerChar - 1
		}
	}
	return c.bytesPerChar > 0 && size > lex.MaxName
}

// effectOfMaskedRelation returns what reading or writing a relation with the outline of word may do.
func (c *Catalog) effectOfMaskedRelation(word string) effect {
	outline := appendOutlineOfWritten(nil, []byte(word))
	e := c.writeEffects[string(outline)].orNoEffect()
	if pins, found := c.relationPins[string(outline)]; found {
		e = e.merge(pins).merge(dynamicSQL) // it may also change settings
	}
	return e
}
