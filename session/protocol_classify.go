package session

import (
	"bytes"

	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Package route classifies a text from the catalog alone. This file adds what depends on the session: its
// encoding, its prepared statements, and what its catalog may lack.

// unreadableClass is the class of SQL text that the proxy cannot scan. Such a statement may have
// any effect and create any session state.
var unreadableClass = route.Class{
	Reason: route.ReasonUnreadable, Pin: route.PinUnread, CopyIn: true, Prepared: route.PreparedAny, Currval: true, Nextval: true,
}

// classifySQL returns the class of SQL text, or unreadableClass if the text cannot be scanned.
func (s *session) classifySQL(text []byte) route.Class {
	c, _ := s.classifyAndFingerprintSQL(text)
	return c
}

// classifyAndFingerprintSQL returns the routing classification and the fingerprint of SQL text.
func (s *session) classifyAndFingerprintSQL(text []byte) (route.Class, route.Fingerprint) {
	masked, ok := s.readingOf(isASCII(text)).maskForCatalog(text)
	if !ok {
		return unreadableClass, route.Unparsable
	}
	names := s.db.CatalogOrBuiltin()
	c, fingerprint := identify(masked, s.syntax.standardStrings, names)
	s.adjustClassForSessionState(&c, text, names)
	return c, fingerprint
}

// classifyUnreadMessage returns the class of the statement in a client message that has not been added to a
// batch. ok is false if it has none, or binds one whose Parse is unread too.
func (s *session) classifyUnreadMessage(typ byte, body []byte) (class route.Class, ok bool) {
	first, rest, _ := wire.CString(body)
	second, _, _ := wire.CString(rest)
	switch typ {
	case wire.Query:
		return s.classifySQL(first), true
	case wire.Parse:
		return s.classifySQL(second), true
	case wire.Bind:
		if st := s.lookupStatement(second); st != nil {
			return s.classifyStatement(st), true
		}
	}
	return class, false
}

// sendsNamesAsInCatalog reports whether names that are not ASCII have the same bytes in the client's
// statements as in the catalog. That has them in UTF-8, or unconverted if the database is SQL_ASCII.
func (s *session) sendsNamesAsInCatalog() bool {
	client, _ := s.reportedParam("client_encoding")
	server, _ := s.reportedParam("server_encoding")
	return client == "UTF8" || server == "SQL_ASCII" || client == "SQL_ASCII" && server == "UTF8"
}

// textReading is what the classification of a text depends on, besides the catalog.
type textReading struct {
	sqlSyntax
	masksNames bool // names that are not ASCII cannot be compared with the catalog's
}

var defaultReading = textReading{sqlSyntax: defaultSyntax}

// readingOf returns how the session reads a text. The encoding does not matter if the text is ASCII.
func (s *session) readingOf(ascii bool) textReading {
	if ascii {
		return textReading{sqlSyntax: sqlSyntax{standardStrings: s.syntax.standardStrings}}
	}
	return textReading{s.syntax, s.syntax.encoding == route.EncodingASCIISafe && !s.sendsNamesAsInCatalog()}
}

// maskForCatalog is like mask, but also masks the names that could be taken for others.
func (r textReading) maskForCatalog(text []byte) ([]byte, bool) {
	if r.masksNames {
		return route.MaskNonASCII(text)
	}
	return r.mask(text)
}

// cachedOtherClass is like cachedClass, for a session that does not read the text as the default syntax does.
type cachedOtherClass struct {
	catalogID uint64
	reading   textReading
	scanned   bool // the text could be split into tokens
	class     route.Class
	hint      *variable.Hint
}

// classifyForReading is like classifyWithCatalog. One Bind can need the class under both kinds of strings.
func (st *statement) classifyForReading(c *route.Catalog, reading textReading) *cachedOtherClass {
	cache := &st.otherClass[0]
	if reading.standardStrings {
		cache = &st.otherClass[1]
	}
	if k := cache.Load(); k != nil && k.catalogID == c.ID() && k.reading == reading {
		return k
	}
	k := &cachedOtherClass{catalogID: c.ID(), reading: reading, class: unreadableClass, hint: variable.ParseHint(reading.masked(st.SQL()))}
	if text, ok := reading.maskForCatalog(st.SQL()); ok {
		k.scanned = true
		k.class, _ = identify(text, reading.standardStrings, c)
	}
	c.ApplyParameterTypes(&k.class, st.parameterTypes())
	cache.Store(k)
	return k
}

// readStatement returns the class of a prepared statement apart from the session's state, and its routing
// hint. scanned is false if the text could not be split into tokens.
func (s *session) readStatement(st *statement, names *route.Catalog) (class *route.Class, hint *variable.Hint, scanned bool) {
	reading := s.readingOf(st.ascii)
	if reading.standardStrings = s.parsedWithStandardStrings(st); reading != defaultReading {
		k := st.classifyForReading(names, reading)
		return &k.class, k.hint, k.scanned
	}
	return &st.classifyWithCatalog(names).class, st.hint, true
}

func (s *session) classifyStatement(st *statement) route.Class {
	c, _ := s.classifyStatementWithHint(st)
	return c
}

func (s *session) classifyStatementWithHint(st *statement) (route.Class, *variable.Hint) {
	names := s.db.CatalogOrBuiltin()
	class, hint, scanned := s.readStatement(st, names)
	c := *class
	if s.mayHaveBeenReadDifferently(st) { // in the middle of a batch, a server prepares it under the current syntax
		if now := st.classifyForReading(names, s.readingOf(st.ascii)).class; now != c {
			c = route.Join(c, now)
		}
		c.Footprint = route.Footprint{}
	}
	if scanned {
		s.adjustClassForSessionState(&c, st.SQL(), names)
	}
	return c, hint
}

// parsedWithStandardStrings returns the value of standard_conforming_strings under which servers prepare st.
func (s *session) parsedWithStandardStrings(st *statement) bool {
	if st.settings == nil || st.settings == s.currentParseSettings() {
		return s.syntax.standardStrings
	}
	value, changed := st.settings.Values[standardStringsSetting]
	if !changed {
		value = s.settings.Begun[standardStringsSetting]
	}
	return value != "off"
}

const standardStringsSetting = "standard_conforming_strings"

// mayHaveBeenReadDifferently reports whether the session's syntax has changed since it prepared st, in
// a way that can move the end of a string. The statement may then read other tables than its class says.
func (s *session) mayHaveBeenReadDifferently(st *statement) bool {
	changed := (st.unusualFingerprint.Load() == nil) != (s.syntax == defaultSyntax) ||
		st.settings != s.settings.AtParse && s.parsedWithStandardStrings(st) != s.syntax.standardStrings
	return changed && bytes.IndexByte(st.SQL(), '\\') >= 0
}

// adjustClassForSessionState extends the classification c with effects that depend on the session, such as
// those of the prepared statements that an EXECUTE runs.
func (s *session) adjustClassForSessionState(c *route.Class, text []byte, catalog *route.Catalog) {
	if len(text) > maxQueryLen { // no catalog will help, so the text must not be saved for one
		s.cycle.resolvedNextval = s.cycle.resolvedNextval || c.Nextval
		return
	}
	saved := s.handleObjectsMissingFromCatalog(c, text, catalog)
	s.mergeClassesOfExecuteTargets(c)
	s.cycle.resolvedNextval = s.cycle.resolvedNextval || c.Nextval && !saved
	if c.Dynamic { // dynamic SQL may change any setting, so query them afterwards
		c.Sets = route.Union(c.Sets, route.AnySetting)
	}
}

// handleObjectsMissingFromCatalog marks a statement as possibly changing any setting if it calls an unknown
// function, or if the triggers and views of its relations are unknown. It starts loading the
// missing relations, and saves the statement to be classified again if a newer catalog may help.
// The last argument is the catalog that produced the classification c; a newer catalog may have
// been loaded since.
func (s *session) handleObjectsMissingFromCatalog(c *route.Class, text []byte, names *route.Catalog) (saved bool) {
	if c.Unseen != "" {
		s.db.LoadRelations(c)
	} else if c.Reason == route.ReasonUnknownRelation && s.pins&route.PinTemporary == 0 && s.db.Catalog() != nil {
		s.db.ReloadForUnknownRelation() // the relation may have been created by DDL that bypassed this proxy
	}
	if !c.Unknown() && !s.lacksRelationInfo(c) {
		return false
	}
	if saved = s.catalogReloadMayClassify(c) || s.db.CatalogOrBuiltin() != names; saved {
		if s.cycle.unresolved == nil {
			s.cycle.unresolved = make(map[string]unclassifiedStatementInfo)
		}
		if _, ok := s.cycle.unresolved[string(text)]; !ok { // the lookup does not copy the text
			s.cycle.unresolved[string(text)] = unclassifiedStatementInfo{reading: s.readingOf(isASCII(text)), changesSchema: c.Schema, changesDefaults: c.Defaults}
		}
	}
	c.Sets = route.Union(c.Sets, route.AnySetting)
	return saved
}

// lacksRelationInfo reports whether the catalog may lack the triggers and views of the relations
// that a statement uses.
func (s *session) lacksRelationInfo(c *route.Class) bool {
	return txn.MayEvaluateExpressions(c) &&
		(c.Kind == route.Write && (c.Unseen != "" || s.db.Catalog() == nil) || s.txn.MayHave(txn.DDL) && (c.Kind == route.Write || c.Kind == route.Read))
}
