package reuse

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
)

// Deps are the parts of a session that a Guard works with. They are zero during the login.
type Deps struct {
	ID          uint64 // of the session
	DB          *definitions.Database
	CustomReads *clientsettings.CustomReads
	UsesCurrval *atomic.Bool // a session of this role in this database has called currval or lastval
	Held        *held.State
	Settings    *clientsettings.State
	Txn         *txn.Txn
}

// Guard records in each connection what a session leaves there, and decides what must be done before the session uses a
// connection that others have had.
type Guard struct {
	Deps
	CatalogID uint64 // of the catalog that was current just before the batch was classified
}

// NeedsReset reports whether c may hold state of another session.
func (g *Guard) NeedsReset(c *backend.Conn) bool {
	return c.Session != g.ID && c.Session != 0 && (c.RanUserCode || c.Generation != g.DB.Generation())
}

// Claim records this session as the current user of its server connection, and reports whether
// the caller must reset the connection first.
func (g *Guard) Claim() (reset bool) {
	c := g.Held.Conn
	if reset = g.NeedsReset(c); reset || c.Session == 0 {
		c.RanUserCode, c.Generation = false, g.DB.Generation()
	}
	c.Session = g.ID
	return reset
}

// RecordBatch records on the session's server connection that the current batch may run
// user-defined code, if that is the case.
func (g *Guard) RecordBatch(class *route.Class) {
	if class.RunsUserCode() || g.Txn.MayHave(txn.DDL) || g.DB.Catalog() == nil {
		g.Held.Conn.RanUserCode = true
		g.recordPlans(g.mayHaveUnrecordedSettings(class))
	} else if g.Txn.IsOnServer() && g.Held.Conn.RanUserCode && g.mayHaveUnrecordedSettings(class) {
		g.recordPlans(true) // a deferred trigger or a cursor may still run
	}
	g.RecordLastingState(class)
}

// RecordLastingState makes this session the owner of its server connection if statements of the
// given class may leave state that no reset removes. Without a current catalog, any expression may.
func (g *Guard) RecordLastingState(class *route.Class) {
	if class.Lasting || class.Pin&^class.ScopedPin&held.Lasting != route.PinNone || g.DB.HasNativeFunctions() && g.mayRunUnknownCode(class) {
		g.Held.Conn.Owner = g.ID
	}
	if class.Pin&route.PinSetting != route.PinNone { // the seed, which a failed statement may have set too
		g.Held.Conn.RanUserCode = true
	}
}

// mayRunUnknownCode reports whether statements of this class may run code that the catalog does not describe.
func (g *Guard) mayRunUnknownCode(class *route.Class) bool {
	return class.Unknown() || txn.MayEvaluateExpressions(class) && (g.DB.Catalog() == nil || g.DB.Catalog().ID() != g.CatalogID)
}

// mayHaveOtherSessionsLastingState reports whether another session may have left state on c that no
// reset removes. If the catalog has changed, it may have been outdated when user code ran.
func (g *Guard) mayHaveOtherSessionsLastingState(c *backend.Conn) bool {
	return c.Owner != 0 && c.Owner != g.ID ||
		c.RanUserCode && c.Session != g.ID && c.Generation != g.DB.Generation() && g.DB.HasNativeFunctions()
}

// MustReplace reports whether the session needs another connection because c may hold state
// that a reset cannot remove. It also returns true if c needs a reset but has run a login trigger:
// the reset would remove the trigger's custom settings, which cannot be listed and restored.
func (g *Guard) MustReplace(c *backend.Conn) bool {
	if g.DB == nil { // the client is still logging in
		return false
	}
	return c.Unfit || g.mayHaveOtherSessionsLastingState(c) ||
		c.Made != nil && g.Settings.MustNotSee(c, g.CustomReads) || c.Triggered != nil && g.NeedsReset(c)
}

// RecordSimpleRead is like Claim and RecordBatch, for a read outside a transaction on a connection that
// needs no reset.
func (g *Guard) RecordSimpleRead(class *route.Class) {
	g.Claim()
	if class.UserCode {
		g.Held.Conn.RanUserCode = true
		g.recordPlans(false)
	}
}
