package session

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

// mayHaveUnrecordedSettings reports whether the batch may run under other settings than s.settings.Current. Local
// settings count only if they affect constants, because row security sets others in every transaction.
func (s *session) mayHaveUnrecordedSettings() bool {
	class := &s.cycle.class
	return s.txn.MayHave(txn.Constants) || class.Constants || s.settings.Dirty != "" || class.Sets != "" || s.settings.CurrentAtParse() != s.settings.Current.AtParse
}

// recordPlans records that the session is about to run user-defined code on its server connection.
func (s *session) recordPlans(otherSettings bool) {
	p := &s.serverConn.Plans
	if p.Session == 0 {
		p.Session, p.Settings = s.id, s.settings.Current
	} else if p.Session != s.id {
		p.Session = backend.Unknown
	}
	if otherSettings || !s.matchPlanSettings(p) {
		p.Settings = nil
	}
}

// matchPlanSettings reports whether the plans were made under settings like the session's. If so, it
// stores the session's own, so that the next comparison is one of pointers.
func (s *session) matchPlanSettings(p *backend.Plans) bool {
	if p.Settings != s.settings.Current && (p.Settings == nil || !giveSamePlans(p.Settings, s.settings.Current)) {
		return false
	}
	p.Settings = s.settings.Current
	return true
}

// giveSamePlans compares the defaults too, which differ between logins before and after ALTER ROLE ... SET.
func giveSamePlans(a, b *backend.Settings) bool {
	return setting.GiveSamePlans(a.Values, b.Values) && setting.GiveSamePlans(a.Begun, b.Begun) && setting.GiveSamePlans(a.Others, b.Others)
}

// mustDiscardPlans reports whether c may have plans that another session made under other settings. A
// pinned session keeps them, because the server would analyze its statements again too.
func (s *session) mustDiscardPlans(c *backend.Conn) bool {
	return c.Plans.Session != 0 && c.Plans.Session != s.id && s.pins == route.PinNone && !s.matchPlanSettings(&c.Plans)
}
