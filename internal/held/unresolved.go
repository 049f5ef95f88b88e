package held

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A statement runs at once, even if it uses tables or functions that are missing from the proxy's
// catalog: DDL may have run a moment ago, or bypassed the proxy. Such a statement is called
// unresolved. The session state that it creates decides whether the session must keep its
// connection. The server cannot report all such state, for example the custom settings that a
// function created, or the memory of a C function. So the session keeps the connection until the
// catalog is reloaded, and sends no internal queries about that state until then.
//
// If the connection is lost in the meantime, the proxy classifies the statement with the new
// catalog, and ends the session only if state was lost.

// Unresolved holds statements that have run, but whose effect on the session state cannot
// be determined until the catalog is reloaded.
type Unresolved struct {
	texts               map[string]Statement
	size                int
	overflow            route.Class // combined classification, from a keyword scan, of the statements that were too large to store
	EndedWithDiscardAll bool        // the last statement was DISCARD ALL
	MayCallNextval      bool        // as classified when the statements ran
	DiscardedSequences  bool        // DISCARD SEQUENCES has followed the last statement
	CatalogLoad         uint64      // sequence number of the catalog load that is needed to classify the statements
	// AddedInTxn is set if some of the statements ran in the current transaction. A catalog load
	// can see that transaction's DDL only after the transaction ends.
	AddedInTxn bool
	Deadline   topology.Instant // when to stop waiting for the catalog and query the server
	Timer      *time.Timer      // wakes the session at the deadline
}

// Statement records what was known about a statement when it ran, for classifying it again
// after a catalog reload.
type Statement struct {
	Reading         sqltext.Reading
	ChangesSchema   bool // the statement was known to be DDL
	ChangesDefaults bool // the statement was known to change the defaults of new sessions
}

// AddUnresolved stores a statement in Unresolved. One that is too large is classified now, by a scan for keywords, and no other
// session gets the connection.
func (h *State) AddUnresolved(text string, info Statement, catalog *route.Catalog) {
	u := h.Unresolved
	u.EndedWithDiscardAll, u.DiscardedSequences = false, false
	if _, ok := u.texts[text]; ok {
		return
	}
	if u.size+len(text) > sqltext.MaxLen {
		words := route.NewLongText(catalog)
		words.Add([]byte(text))
		u.overflow = route.Join(u.overflow, words.Class())
		h.Conn.Unfit = true
		return
	}
	if u.texts == nil {
		u.texts = make(map[string]Statement)
	}
	u.texts[text] = info
	u.size += len(text)
}

// Classify classifies all statements in u with the catalog of the given load, and returns
// their combined classification.
func (u *Unresolved) Classify(load *definitions.LoadResult, usesCurrval bool, yield func()) *route.Class {
	var all route.Class
	first := true
	read := 0
	for text, info := range u.texts {
		if read += len(text); read > 16<<10 { // let other sessions run
			yield()
			read = 0
		}
		masked, _ := info.Reading.MaskForCatalog([]byte(text)) // it was masked before
		c := route.Classify(masked, info.Reading.StandardStrings, load.Catalog)
		c.Schema, c.Defaults = c.Schema && !info.ChangesSchema, c.Defaults && !info.ChangesDefaults
		sqltext.Merge(&all, &c, first)
		first = false
	}
	all.Pin |= u.overflow.Pin
	all.ScopedPin &^= u.overflow.Pin
	all.Sets = route.Union(all.Sets, u.overflow.Sets)
	// An outdated catalog cannot rule out nextval, and the server cannot be asked.
	all.Nextval = all.Nextval || u.overflow.Unknown() || u.MayCallNextval && load.Load < u.CatalogLoad
	if all.Nextval && u.WouldNextvalPin(usesCurrval) {
		all.Pin |= route.PinSequence
	}
	if u.EndedWithDiscardAll {
		all.Pin &= route.PinLibrary | route.PinBackend | route.PinUnread
	}
	return &all
}

// WouldNextvalPin reports whether the session needs its connection for currval if a statement in u has called nextval.
func (u *Unresolved) WouldNextvalPin(usesCurrval bool) bool {
	return usesCurrval && !u.DiscardedSequences && !u.EndedWithDiscardAll
}

// CreatedSessionState reports whether the statements, whose combined class is given, created session
// state.
func (u *Unresolved) CreatedSessionState(class *route.Class) bool {
	return class.Pin != route.PinNone || class.Sets != "" && !u.EndedWithDiscardAll
}
