package session

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// mayChangeSettings reports whether the session's settings may have changed by the time the current
// request finishes.
func (s *session) mayChangeSettings() bool {
	return s.settings.Dirty != "" || s.cycle.class.Sets != "" || s.cycle.paramReported
}

// settingsToQueryAfter returns the settings whose values can be fetched by a query sent together
// with the batch. It returns nil unless the batch is certain to leave the session idle.
func (s *session) settingsToQueryAfter(b *batch) []string {
	sets := s.settingsToQueryNow(b.class.Sets)
	if !b.complete || s.settings.Dirty == "" && sets == "" || s.statements.UnnamedTooLong || !s.leavesSessionIdle(&b.class) {
		return nil
	}
	return s.settingsNeedingQuery(route.Union(s.settings.Dirty, sets))
}

// isStandaloneSet reports whether the batch is a single SET outside a transaction. The proxy's
// query for the new values can then assume that the settings were set; if the SET fails, the
// query's result is ignored.
func (s *session) isStandaloneSet(class *route.Class) bool {
	return !s.txn.IsOnServer() && s.cycle.hasBind && s.cycle.hasExecute && s.settings.Dirty == "" && class.Reason == route.ReasonSetting && class.Reset == route.ResetNone
}

// leavesSessionIdle reports whether a statement of this class is certain to leave the session outside a
// transaction, with the server ready for an internal query.
func (s *session) leavesSessionIdle(class *route.Class) bool {
	if class.CopyIn || class.Multi || class.Chain {
		return false
	}
	if !s.txn.IsOnServer() {
		return class.Kind == route.Write
	}
	return s.cycle.hasBind && s.cycle.hasExecute && (class.Kind == route.Commit || class.Kind == route.Rollback)
}

// queueSettingsQuery queues a query for the values of the named settings. The argument set is true
// if those settings are known to have been set.
func (s *session) queueSettingsQuery(names []string, set bool) {
	var reset []string
	if s.cycle.hasExecute {
		reset = s.settings.CustomResetBy(&s.cycle.class)
	}
	sql := setting.ValuesQuery(names, set, reset...)
	// A follower would reject a default isolation level of serializable. With BEGIN, an error would leave the
	// transaction open.
	if !s.held.OnLeader {
		sql = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; " + sql
	}
	s.cycle.Query(sql, step{Purpose: exchange.PurposeReadSettings, Result: exchange.ResultSettings})
	s.cycle.MarkQueued()
}

// refreshSettings updates the session's settings after a batch, querying the server if necessary.
// Inside a transaction it only records which settings may have changed.
func (s *session) refreshSettings() error {
	c := &s.cycle
	sets := s.settingsToQueryNow(c.class.Sets)
	s.settings.Dirty = route.Union(s.settings.Dirty, sets)
	switch changed := sets != "" || s.settings.InTxn != clientsettings.Unchanged; {
	case c.ReadyStatus == wire.Idle:
		s.settings.InTxn = clientsettings.Unchanged
	case changed && c.sawCommit:
		s.settings.InTxn = clientsettings.Committed
	case changed:
		s.settings.InTxn = max(s.settings.InTxn, clientsettings.Changed)
	}
	if c.ReadyStatus != wire.Idle || s.settings.Dirty == "" && !c.paramReported {
		return nil
	}
	if s.isFailedSet() {
		c.SettingsRow, s.settings.Dirty = nil, ""
	}
	if c.class.Reset == route.ResetNone && s.settings.Dirty != "" && clientsettings.TooLarge(s.settings.Current) {
		s.held.SetPins(s.held.Pins | route.PinSetting)
		c.SettingsRow, s.settings.Dirty = nil, ""
	}
	if c.failed && c.stmtCompleted { // discard the result of the settings query, which assumed that the SET would succeed
		c.SettingsRow = nil
	}
	for attempt := 0; ; attempt++ {
		reset, names := s.resetSettingsPredicate(), s.settingsNeedingQuery(s.settings.Dirty)
		names = slices.DeleteFunc(names, reset)
		if attempt < 2 && slices.Contains(names, clientsettings.ReadOnly) && !bytes.Contains(c.SettingsRow, []byte(" "+clientsettings.ReadOnly)) {
			c.SettingsRow = nil // that query was sent before the server reported a reload
		}
		if len(names) == 0 || c.SettingsRow != nil {
			if s.settings.Store(s.held.Conn, clientsettings.Queried{Row: c.SettingsRow, WasReset: reset, ApplyVariable: s.applyQueriedVariable}, &s.srv.rejectedSettings) {
				s.handleSettingsChange()
			}
			c.paramReported = false
			return nil
		}
		if attempt == 2 || s.statements.UnnamedTooLong {
			s.held.SetPins(s.held.Pins | route.PinSetting) // the values cannot be queried, so keep the connection that has them
			s.settings.Dirty = ""
			return nil
		}
		s.ensureServerWriteBuffer()
		s.queueSettingsQuery(names, false)
		if err := s.awaitInternalResponses(); err != nil {
			return err
		}
	}
}

// isFailedSet reports whether the batch was a single SET that failed. In that case no setting has
// changed, and the setting's name may be invalid.
func (s *session) isFailedSet() bool {
	c := &s.cycle
	return !s.txn.IsOnServer() && c.hasExecute && c.failedWithoutEffect() && !c.class.Multi && c.class.Reason == route.ReasonSetting
}

// resetSettingsPredicate returns a function that reports whether the batch is known to have reset a setting
// to the connection's default. For a custom setting that the client did not send at startup, the
// function returns false, because the value must be queried.
func (s *session) resetSettingsPredicate() func(name string) bool {
	class := s.cycle.class
	succeeded := !s.txn.IsOnServer() && s.cycle.hasExecute && !class.Multi && !s.cycle.failed
	return func(name string) bool {
		role := name == "role" || name == "session_authorization"
		switch {
		case !succeeded || strings.Contains(name, ".") && s.settings.Current.Brought[name] == "":
			return false
		case class.Reset == route.ResetDiscardAll:
			return true
		default:
			return class.Reset == route.ResetSettings && (class.Name == name || class.Name == "" && !role)
		}
	}
}

// handleSettingsChange recomputes the values derived from the settings. No setting but
// search_path changes a prepared statement.
func (s *session) handleSettingsChange() {
	path := s.settings.SearchPath
	if s.cacheDerivedSettings(clientsettings.ParserKey(s.settings.Current)); s.settings.SearchPath == path {
		return
	}
	context := prepared.Context{Key: s.settings.ParseContext, PrivateKey: s.privateStatementKey(), Settings: s.settings.Current.AtParse, DDLCount: s.db.ChangeCount()}
	s.statements.ChangeSearchPath(context, s.waiter.Yield)
}

// statementSharingKey returns the parse context for a statement that is prepared now: a key that
// must be equal for sessions to share the statement. The key is unique to this session if the
// session may have local settings, uncommitted DDL, temporary objects, or statements whose effects
// are not yet known.
func (s *session) statementSharingKey() string {
	if s.txn.MayHave(txn.LocalSettings) || s.held.Unresolved != nil || s.txn.MayHave(txn.DDL) || s.mayHaveTempObjects() {
		return s.privateStatementKey()
	}
	return s.settings.ParseContext
}

// privateStatementKey returns a parse context (the key under which prepared statements are shared)
// that no other session has.
func (s *session) privateStatementKey() string {
	return s.settings.ParseContext + "\x00" + strconv.Itoa(int(s.pid))
}

// settingsNeedingQuery returns those of the space-separated settings whose values the proxy must query.
func (s *session) settingsNeedingQuery(dirty string) []string {
	return s.settings.NamesToQuery(s.held.Conn, dirty, s.policy.Session != s.policy.Base, func() []string { return s.db.customReads.Names(s.db.LastLoad().Catalog) })
}

// revertReportedParams is for a connection that was lost with changes of settings; see clientsettings.State.Revert.
func (s *session) revertReportedParams() (messages []byte) {
	s.cycle.paramReported = false
	return s.settings.Revert()
}

// cacheDerivedSettings caches the values that are derived from the settings.
func (s *session) cacheDerivedSettings(parseContext string) {
	s.settings.UpdateDerived(s.connSpec.fingerprint, parseContext)
	if s.serverTimeouts = parseServerTimeouts(s.settings.Current); s.serverTimeouts.shortest() > 0 {
		s.srv.requestTimeoutCheck()
	}
}
