package prepared

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
)

// classes caches what a statement's text says, so that executing it again does not parse the SQL.
type classes struct {
	hint  *variable.Hint
	usual atomic.Pointer[Class]
	other [2]atomic.Pointer[Class] // one for each value of standard_conforming_strings

	unusualFingerprint atomic.Pointer[route.Fingerprint] // if the statement was parsed under another syntax than the default
}

// Class is the classification of a statement for one version of the catalog and one way to read the text. It must not be modified.
type Class struct {
	route.Class
	Hint         *variable.Hint // the routing hint in the text, or nil
	Scanned      bool           // the text could be split into tokens
	IsSimpleRead bool           // under the default reading, it only reads, and is not an EXPLAIN (LSNPROXY)

	catalogID   uint64 // a pointer would keep an outdated catalog in memory
	reading     sqltext.Reading
	fingerprint route.Fingerprint
}

// Classify returns the statement's class under the default reading.
func (st *Statement) Classify(c *route.Catalog) *Class {
	if k := st.usual.Load(); k != nil && k.catalogID == c.ID() {
		return k
	}
	k := &Class{catalogID: c.ID(), Hint: st.hint, Scanned: true}
	k.Class, k.fingerprint = sqltext.Identify(st.SQL(), true, c)
	c.ApplyParameterTypes(&k.Class, st.parameterTypes())
	k.IsSimpleRead = route.Mere(st.SQL(), &k.Class) && !st.IsProxyExplain()
	st.usual.Store(k)
	return k
}

// ClassifyAs is like Classify for any reading. One Bind can need the class under both kinds of strings.
func (st *Statement) ClassifyAs(c *route.Catalog, reading sqltext.Reading) *Class {
	if reading == sqltext.DefaultReading {
		return st.Classify(c)
	}
	cache := &st.other[0]
	if reading.StandardStrings {
		cache = &st.other[1]
	}
	if k := cache.Load(); k != nil && k.catalogID == c.ID() && k.reading == reading {
		return k
	}
	k := &Class{catalogID: c.ID(), reading: reading, Class: sqltext.Unreadable, Hint: variable.ParseHint(reading.Masked(st.SQL()))}
	if text, ok := reading.MaskForCatalog(st.SQL()); ok {
		k.Scanned = true
		k.Class, _ = sqltext.Identify(text, reading.StandardStrings, c)
	}
	c.ApplyParameterTypes(&k.Class, st.parameterTypes())
	cache.Store(k)
	return k
}

// RecordSyntax is called with the session's syntax when the statement is prepared.
func (st *Statement) RecordSyntax(x sqltext.Syntax) {
	if x == sqltext.DefaultSyntax {
		return
	}
	fingerprint := route.Unparsable
	if text, ok := x.Mask(st.SQL()); ok && len(text) <= sqltext.MaxLen {
		fingerprint = route.FingerprintOf(text, x.StandardStrings)
	}
	st.unusualFingerprint.Store(&fingerprint)
}

// HasDefaultSyntax reports whether the statement has been prepared only under the default syntax.
func (st *Statement) HasDefaultSyntax() bool { return st.unusualFingerprint.Load() == nil }

// Fingerprint returns the statement's fingerprint, given the result of Classify.
func (st *Statement) Fingerprint(k *Class) route.Fingerprint {
	if f := st.unusualFingerprint.Load(); f != nil {
		return *f
	}
	return k.fingerprint
}
