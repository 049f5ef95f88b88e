package session

import (
	"bytes"
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// settingsToQueryAfter returns the settings whose values can be fetched by a query sent together
// with the batch. It returns nil unless the batch is certain to leave the session idle.
func (s *session) settingsToQueryAfter(b *request.Batch) []string {
	sets := s.req.SettingsToQueryNow(b.Class.Sets)
	if !b.Complete || s.settings.Dirty == "" && sets == "" || s.statements.UnnamedTooLong || !s.req.LeavesSessionIdle(&b.Class) {
		return nil
	}
	return s.settingsNeedingQuery(route.Union(s.settings.Dirty, sets))
}

// refreshSettings updates the session's settings after a batch, querying the server if necessary.
// Inside a transaction it only records which settings may have changed.
func (s *session) refreshSettings() error {
	c := &s.req.Cycle
	sets := s.req.SettingsToQueryNow(c.Class.Sets)
	s.settings.Dirty = route.Union(s.settings.Dirty, sets)
	switch changed := sets != "" || s.settings.InTxn != clientsettings.Unchanged; {
	case c.ReadyStatus == wire.Idle:
		s.settings.InTxn = clientsettings.Unchanged
	case changed && c.SawCommit:
		s.settings.InTxn = clientsettings.Committed
	case changed:
		s.settings.InTxn = max(s.settings.InTxn, clientsettings.Changed)
	}
	if c.ReadyStatus != wire.Idle || s.settings.Dirty == "" && !c.ParamReported {
		return nil
	}
	if s.req.IsFailedSet() {
		c.SettingsRow, s.settings.Dirty = nil, ""
	}
	if c.Class.Reset == route.ResetNone && s.settings.Dirty != "" && clientsettings.TooLarge(s.settings.Current) {
		s.held.SetPins(s.held.Pins | route.PinSetting)
		c.SettingsRow, s.settings.Dirty = nil, ""
	}
	if c.Failed && c.StmtCompleted { // discard the result of the settings query, which assumed that the SET would succeed
		c.SettingsRow = nil
	}
	for attempt := 0; ; attempt++ {
		reset, names := s.req.ResetSettingsPredicate(), s.settingsNeedingQuery(s.settings.Dirty)
		names = slices.DeleteFunc(names, reset)
		if attempt < 2 && slices.Contains(names, clientsettings.ReadOnly) && !bytes.Contains(c.SettingsRow, []byte(" "+clientsettings.ReadOnly)) {
			c.SettingsRow = nil // that query was sent before the server reported a reload
		}
		if len(names) == 0 || c.SettingsRow != nil {
			if s.settings.Store(s.held.Conn, clientsettings.Queried{Row: c.SettingsRow, WasReset: reset, ApplyVariable: s.applyQueriedVariable}, &s.srv.rejectedSettings) {
				s.handleSettingsChange()
			}
			c.ParamReported = false
			return nil
		}
		if attempt == 2 || s.statements.UnnamedTooLong {
			s.held.SetPins(s.held.Pins | route.PinSetting) // the values cannot be queried, so keep the connection that has them
			s.settings.Dirty = ""
			return nil
		}
		s.out.EnsureBuffer()
		s.out.AddSettingsQuery(names, false)
		if err := s.relay.AwaitQueries(); err != nil {
			return err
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
	context := prepared.Context{Key: s.settings.ParseContext, PrivateKey: s.settings.PrivateKey(s.pid), Settings: s.settings.Current.AtParse, DDLCount: s.db.ChangeCount()}
	s.statements.ChangeSearchPath(context, s.waiter.Yield)
}

// settingsNeedingQuery returns those of the space-separated settings whose values the proxy must query.
func (s *session) settingsNeedingQuery(dirty string) []string {
	return s.settings.NamesToQuery(s.held.Conn, dirty, s.policy.Session != s.policy.Base, func() []string { return s.db.customReads.Names(s.db.LastLoad().Catalog) })
}

// revertReportedParams is for a connection that was lost with changes of settings; see clientsettings.State.Revert.
func (s *session) revertReportedParams() (messages []byte) {
	s.req.ParamReported = false
	return s.settings.Revert()
}

// cacheDerivedSettings caches the values that are derived from the settings.
func (s *session) cacheDerivedSettings(parseContext string) {
	s.settings.UpdateDerived(s.source.Spec.Fingerprint, parseContext)
	if shortestServerTimeout(s.settings.Timeouts) > 0 {
		s.srv.requestTimeoutCheck()
	}
}
