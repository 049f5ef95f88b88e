package session

import (
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Package route classifies a text from the catalog alone. This file adds what depends on the session: its
// encoding, its prepared statements, and what its catalog may lack.

// classifySQL returns the class of SQL text, or unreadableClass if the text cannot be scanned.
func (s *session) classifySQL(text []byte) route.Class {
	c, _ := s.classifyAndFingerprintSQL(text)
	return c
}

// classifyAndFingerprintSQL returns the routing classification and the fingerprint of SQL text.
func (s *session) classifyAndFingerprintSQL(text []byte) (route.Class, route.Fingerprint) {
	masked, ok := s.settings.ReadingOf(sqltext.IsASCII(text)).MaskForCatalog(text)
	if !ok {
		return sqltext.Unreadable, route.Unparsable
	}
	names := s.db.CatalogOrBuiltin()
	c, fingerprint := sqltext.Identify(masked, s.settings.Syntax.StandardStrings, names)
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

func (s *session) classifyStatement(st *prepared.Statement) route.Class {
	c, _ := s.classifyStatementWithHint(st)
	return c
}

func (s *session) classifyStatementWithHint(st *prepared.Statement) (route.Class, *variable.Hint) {
	names := s.db.CatalogOrBuiltin()
	read := s.settings.Classify(st, names)
	c := read.Class
	if s.settings.MayHaveBeenReadDifferently(st) { // in the middle of a batch, a server prepares it under the current syntax
		if now := st.ClassifyAs(names, s.settings.ReadingOf(st.ASCII)).Class; now != c {
			c = route.Join(c, now)
		}
		c.Footprint = route.Footprint{}
	}
	if read.Scanned {
		s.adjustClassForSessionState(&c, st.SQL(), names)
	}
	return c, read.Hint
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
	} else if c.Reason == route.ReasonUnknownRelation && s.held.Pins&route.PinTemporary == 0 && s.db.Catalog() != nil {
		s.db.ReloadForUnknownRelation() // the relation may have been created by DDL that bypassed this proxy
	}
	if !c.Unknown() && !s.lacksRelationInfo(c) {
		return false
	}
	if saved = s.catalogReloadMayClassify(c) || s.db.CatalogOrBuiltin() != names; saved {
		if s.cycle.unresolved == nil {
			s.cycle.unresolved = make(map[string]held.Statement)
		}
		if _, ok := s.cycle.unresolved[string(text)]; !ok { // the lookup does not copy the text
			s.cycle.unresolved[string(text)] = held.Statement{Reading: s.settings.ReadingOf(sqltext.IsASCII(text)), ChangesSchema: c.Schema, ChangesDefaults: c.Defaults}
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
