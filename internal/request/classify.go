package request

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

// classifySQL returns the class of SQL text, or sqltext.Unreadable if the text cannot be scanned.
func (r *Request) classifySQL(text []byte) route.Class {
	c, _ := r.classifyAndFingerprintSQL(text)
	return c
}

// classifyAndFingerprintSQL returns the routing classification and the fingerprint of SQL text.
func (r *Request) classifyAndFingerprintSQL(text []byte) (route.Class, route.Fingerprint) {
	masked, ok := r.Settings.ReadingOf(sqltext.IsASCII(text)).MaskForCatalog(text)
	if !ok {
		return sqltext.Unreadable, route.Unparsable
	}
	names := r.DB.CatalogOrBuiltin()
	c, fingerprint := sqltext.Identify(masked, r.Settings.Syntax.StandardStrings, names)
	r.adjustClassForSessionState(&c, text, names)
	return c, fingerprint
}

// ClassifyUnreadMessage returns the class of the statement in a client message that has not been added to a
// batch. ok is false if it has none, or binds one whose Parse is unread too.
func (r *Request) ClassifyUnreadMessage(typ byte, body []byte) (class route.Class, ok bool) {
	first, rest, _ := wire.CString(body)
	second, _, _ := wire.CString(rest)
	switch typ {
	case wire.Query:
		return r.classifySQL(first), true
	case wire.Parse:
		return r.classifySQL(second), true
	case wire.Bind:
		if st := r.LookupStatement(second); st != nil {
			return r.ClassifyStatement(st), true
		}
	}
	return class, false
}

// ClassifyStatement returns the class of a prepared statement in this session.
func (r *Request) ClassifyStatement(st *prepared.Statement) route.Class {
	c, _ := r.classifyStatementWithHint(st)
	return c
}

func (r *Request) classifyStatementWithHint(st *prepared.Statement) (route.Class, *variable.Hint) {
	names := r.DB.CatalogOrBuiltin()
	read := r.Settings.Classify(st, names)
	c := read.Class
	if r.Settings.MayHaveBeenReadDifferently(st) { // in the middle of a batch, a server prepares it under the current syntax
		if now := st.ClassifyAs(names, r.Settings.ReadingOf(st.ASCII)).Class; now != c {
			c = route.Join(c, now)
		}
		c.Footprint = route.Footprint{}
	}
	if read.Scanned {
		r.adjustClassForSessionState(&c, st.SQL(), names)
	}
	return c, read.Hint
}

// adjustClassForSessionState extends the classification c with effects that depend on the session, such as
// those of the prepared statements that an EXECUTE runs.
func (r *Request) adjustClassForSessionState(c *route.Class, text []byte, catalog *route.Catalog) {
	if len(text) > sqltext.MaxLen { // no catalog will help, so the text must not be saved for one
		r.resolvedNextval = r.resolvedNextval || c.Nextval
		return
	}
	saved := r.handleObjectsMissingFromCatalog(c, text, catalog)
	r.mergeClassesOfExecuteTargets(c)
	r.resolvedNextval = r.resolvedNextval || c.Nextval && !saved
	if c.Dynamic { // dynamic SQL may change any setting, so query them afterwards
		c.Sets = route.Union(c.Sets, route.AnySetting)
	}
}

// handleObjectsMissingFromCatalog marks a statement as possibly changing any setting if it calls an unknown
// function, or if the triggers and views of its relations are unknown. It starts loading the
// missing relations, and saves the statement to be classified again if a newer catalog may help.
// The last argument is the catalog that produced the classification c; a newer catalog may have
// been loaded since.
func (r *Request) handleObjectsMissingFromCatalog(c *route.Class, text []byte, names *route.Catalog) (saved bool) {
	if c.Unseen != "" {
		r.DB.LoadRelations(c)
	} else if c.Reason == route.ReasonUnknownRelation && r.Held.Pins&route.PinTemporary == 0 && r.DB.Catalog() != nil {
		r.DB.ReloadForUnknownRelation() // the relation may have been created by DDL that bypassed this proxy
	}
	if !c.Unknown() && !r.lacksRelationInfo(c) {
		return false
	}
	if saved = r.catalogReloadMayClassify(c) || r.DB.CatalogOrBuiltin() != names; saved {
		if r.Unresolved == nil {
			r.Unresolved = make(map[string]held.Statement)
		}
		if _, ok := r.Unresolved[string(text)]; !ok { // the lookup does not copy the text
			r.Unresolved[string(text)] = held.Statement{Reading: r.Settings.ReadingOf(sqltext.IsASCII(text)), ChangesSchema: c.Schema, ChangesDefaults: c.Defaults}
		}
	}
	c.Sets = route.Union(c.Sets, route.AnySetting)
	return saved
}

// lacksRelationInfo reports whether the catalog may lack the triggers and views of the relations
// that a statement uses.
func (r *Request) lacksRelationInfo(c *route.Class) bool {
	return txn.MayEvaluateExpressions(c) &&
		(c.Kind == route.Write && (c.Unseen != "" || r.DB.Catalog() == nil) || r.Txn.MayHave(txn.DDL) && (c.Kind == route.Write || c.Kind == route.Read))
}

// catalogReloadMayClassify reports whether a future catalog may show what session state a statement
// creates.
func (r *Request) catalogReloadMayClassify(c *route.Class) bool {
	d := r.DB
	switch {
	case r.Txn.MayHave(txn.DDL): // the catalog is reloaded after the transaction
		return true
	// A catalog load may be in progress, or the statement's relations may be being looked up.
	case d.Catalog() == nil, !c.Unknown():
		// Until then every write seems to call nextval, and that pin would outlast the load.
		return c.Unknown() || r.Reuse.IsPinnedByNextval(c) || d.HasNativeFunctions() || r.Held.DDLCatalogLoad > d.LastLoad().Load
	}
	load, wanted := d.ReloadForUnknownFunction()
	r.ResolvingLoad = max(r.ResolvingLoad, load)
	return wanted
}

// manyStatements is how many statements a session examines before it lets other sessions run.
const manyStatements = 100

// mergeClassesOfExecuteTargets extends the classification c of an SQL EXECUTE with the effects of the
// protocol-level prepared statements that it may run. Those statements can be any SQL command.
func (r *Request) mergeClassesOfExecuteTargets(c *route.Class) {
	switch c.Prepared {
	case route.PreparedExecute:
		if st := r.LookupStatement([]byte(c.Name)); st != nil {
			r.mergeClassOfExecuteTarget(c, st)
		}
	case route.PreparedAny:
		for _, st := range r.Statements.All() {
			r.mergeClassOfExecuteTarget(c, st)
		}
		if r.Statements.Len() > manyStatements { // one batch can need this thousands of times
			r.Client.Waiter.Yield()
		}
	}
}

// mergeClassOfExecuteTarget adds the effects of the prepared statement st to c, the classification of an
// SQL EXECUTE that runs st.
func (r *Request) mergeClassOfExecuteTarget(c *route.Class, st *prepared.Statement) {
	executed := sqltext.Unreadable // assumed if st cannot be classified or is itself an EXECUTE
	if r.Settings.Syntax == sqltext.DefaultSyntax {
		if k := st.Classify(r.DB.CatalogOrBuiltin()).Class; k.Prepared != route.PreparedExecute {
			executed = k
		}
	}
	single := !c.Multi && executed.Pin|executed.Frees == route.PinNone && !executed.CopyIn && !executed.Schema && !executed.Drop && executed.Sets == "" && executed.Prepared == route.PreparedNone &&
		executed.Reason != route.ReasonTransaction && executed.Reason != route.ReasonSavepoint
	if *c = c.Running(executed); single { // the EXECUTE succeeds or fails as a whole, like any single command
		c.Multi = false
	}
}
