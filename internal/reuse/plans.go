package reuse

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
)

// A server process caches the plans of user-defined code, and they hold values that depend on settings:
// the dates in a function's body, and the results of IMMUTABLE functions. So DISCARD PLANS precedes a
// session whose settings differ from those under which other sessions ran such code. Sessions with equal
// settings keep sharing the plans.

// mayHaveUnrecordedSettings reports whether the batch may run under other settings than g.Settings.Current. Local
// settings count only if they affect constants, because row security sets others in every transaction.
func (g *Guard) mayHaveUnrecordedSettings(class *route.Class) bool {
	return g.Txn.MayHave(txn.Constants) || class.Constants || g.Settings.Dirty != "" || class.Sets != "" || g.Settings.CurrentAtParse() != g.Settings.Current.AtParse
}

// recordPlans records that the session is about to run user-defined code on its server connection.
func (g *Guard) recordPlans(otherSettings bool) {
	p := &g.Held.Conn.Plans
	if p.Session == 0 {
		p.Session, p.Settings = g.ID, g.Settings.Current
	} else if p.Session != g.ID {
		p.Session = backend.Unknown
	}
	if otherSettings || !g.matchPlanSettings(p) {
		p.Settings = nil
	}
}

// matchPlanSettings reports whether the plans were made under settings like the session's. If so, it
// stores the session's own, so that the next comparison is one of pointers.
func (g *Guard) matchPlanSettings(p *backend.Plans) bool {
	if p.Settings != g.Settings.Current && (p.Settings == nil || !giveSamePlans(p.Settings, g.Settings.Current)) {
		return false
	}
	p.Settings = g.Settings.Current
	return true
}

// giveSamePlans compares the defaults too, which differ between logins before and after ALTER ROLE ... SET.
func giveSamePlans(a, b *backend.Settings) bool {
	return setting.GiveSamePlans(a.Values, b.Values) && setting.GiveSamePlans(a.Begun, b.Begun) && setting.GiveSamePlans(a.Others, b.Others)
}

// MustDiscardPlans reports whether c may have plans that another session made under other settings. A
// pinned session keeps them, because the server would analyze its statements again too.
func (g *Guard) MustDiscardPlans(c *backend.Conn) bool {
	return c.Plans.Session != 0 && c.Plans.Session != g.ID && g.Held.Pins == route.PinNone && !g.matchPlanSettings(&c.Plans)
}
