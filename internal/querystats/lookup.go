package querystats

import (
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
)

// Statement is what finds a statement's entry.
type Statement struct {
	Database    string
	Text        []byte
	Syntax      sqltext.Syntax
	Fingerprint route.Fingerprint
	Class       *route.Class
	Catalog     *route.Catalog
}

// EntryFor returns the entry of a statement, creating the entry if necessary. It also
// updates the entry's explanation of why the statement must run on the leader.
func (t *Table) EntryFor(st *Statement) *Entry {
	if st.Fingerprint == route.Unparsable {
		return t.Unparsable(st.Database)
	}
	key, class := Key{Database: st.Database, Fingerprint: st.Fingerprint}, st.Class
	e := t.Find(key)
	if e == nil {
		normalized, check := route.Normalize(st.Syntax.Masked(st.Text), st.Syntax.StandardStrings)
		if check != st.Fingerprint { // the syntax has changed since the statement was prepared
			return t.Unparsable(st.Database)
		}
		e = t.Add(key, normalized)
	}
	if e.CatalogID == st.Catalog.ID() && e.Reason == class.Reason {
		return e
	}
	e.CatalogID, e.Reason, e.Cause = st.Catalog.ID(), class.Reason, nil
	if class.Kind == route.Write && st.Syntax == sqltext.DefaultSyntax {
		e.Cause = route.FindCause(st.Text, true, st.Catalog)
	}
	if e.Cause == nil && class.Kind != route.Read {
		e.Cause = &route.Cause{Text: class.Reason.String()}
	}
	return e
}

// Unparsable returns the entry that counts a database's statements whose text cannot be listed.
func (t *Table) Unparsable(database string) *Entry {
	key := Key{Database: database, Fingerprint: route.Unparsable}
	if e := t.Find(key); e != nil {
		return e
	}
	return t.Add(key, "(invalid or unreadable statements)")
}
