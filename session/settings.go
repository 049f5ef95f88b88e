package session

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session's settings follow it from connection to connection. After a statement that may have
// changed them, the proxy queries their values once the session is idle, when SET and ROLLBACK have
// taken effect. If a connection was last used with other settings, the proxy applies the session's
// settings before the next statement.
//
// Values are queried from the server, not inferred from the SQL text. The route package determines
// which settings a statement may change (by SET, set_config, or the functions that it calls), and
// one follow-up query fetches their values. Parameters that the server reports by ParameterStatus
// need no query. A setting that still has its value from the login is not stored.

// clientSettings holds the settings that a session applies to each connection that it uses.
type clientSettings struct {
	settings            *backend.Settings // the settings as of the last time that the session was idle
	syntax              sqltext.Syntax
	defaultSerializable bool // default_transaction_isolation is serializable, which followers do not support
	txnSettings         txnSettingsState
	serverTimeouts      serverTimeouts
	reportedParams      map[string]string // last reported values that differ from the session's defaults, by lower-case name
	dirtySettings       string            // space-separated names of settings to query once the session is idle
	parseContext        string            // encoded values of the settings that affect how statements are parsed
	searchPath          string            // the value of search_path
}

// txnSettingsState says what became of changes that outlast a transaction, since the session was last idle.
type txnSettingsState uint8

const (
	settingsUnchanged txnSettingsState = iota
	settingsChanged
	settingsCommitted // as by COMMIT AND CHAIN, so that only the held connection has their values
)

// recordParameterStatus records the new value of a parameter whose ParameterStatus message is
// forwarded to the client immediately.
func (s *session) recordParameterStatus(name, value string) {
	s.syntax.ApplyParameter(name, value)
	s.setReportedParam(strings.ToLower(name), value)
	s.cycle.paramReported = true
}

// setReportedParam records the value of a parameter that has been, or is about to be, reported to
// the client.
func (s *clientSettings) setReportedParam(name, value string) {
	if base, known := s.settings.Base(name); known && base == value {
		delete(s.reportedParams, name)
		return
	}
	if s.reportedParams == nil {
		s.reportedParams = make(map[string]string)
	}
	s.reportedParams[name] = value
}

// reportedParam returns the value of a parameter that was last reported to the client. The second
// result is false if servers do not send ParameterStatus for that parameter.
func (s *clientSettings) reportedParam(name string) (value string, reported bool) {
	if value, reported = s.reportedParams[name]; reported {
		return value, true
	}
	if _, reported = s.settings.Begun[name]; !reported {
		return "", false
	}
	return s.settings.Base(name)
}

// reportedParamNames returns the sorted names of all parameters that have been reported to the
// client.
func (s *clientSettings) reportedParamNames() []string {
	names := slices.Collect(maps.Keys(s.settings.Begun))
	for name := range s.reportedParams {
		if _, ok := s.settings.Begun[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// connDefaultDiffers reports whether RESET on the held connection would give the setting a value other
// than the session's default.
func (s *session) connDefaultDiffers(name string) bool {
	base, known := s.settings.Base(name)
	if !known {
		return false
	}
	value, known := s.serverConn.Default(name)
	return !known || value != base
}

// mayChangeSettings reports whether the session's settings may have changed by the time the current
// request finishes.
func (s *session) mayChangeSettings() bool {
	return s.dirtySettings != "" || s.cycle.class.Sets != "" || s.cycle.paramReported
}

// settingsToQueryAfter returns the settings whose values can be fetched by a query sent together
// with the batch. It returns nil unless the batch is certain to leave the session idle.
func (s *session) settingsToQueryAfter(b *batch) []string {
	sets := s.settingsToQueryNow(b.class.Sets)
	if !b.complete || s.dirtySettings == "" && sets == "" || s.statements.UnnamedTooLong || !s.leavesSessionIdle(&b.class) {
		return nil
	}
	return s.settingsNeedingQuery(route.Union(s.dirtySettings, sets))
}

// isStandaloneSet reports whether the batch is a single SET outside a transaction. The proxy's
// query for the new values can then assume that the settings were set; if the SET fails, the
// query's result is ignored.
func (s *session) isStandaloneSet(class *route.Class) bool {
	return !s.txn.IsOnServer() && s.cycle.hasBind && s.cycle.hasExecute && s.dirtySettings == "" && class.Reason == route.ReasonSetting && class.Reset == route.ResetNone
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

// settingsNeedingQuery takes the space-separated names of settings that may have changed. It returns
// the settings that must be queried, because ParameterStatus messages do not provide their values
// reliably.
func (s *session) settingsNeedingQuery(dirty string) []string {
	var names []string
	for name := range strings.FieldsSeq(dirty) {
		// pg_settings does not show which settings were reset, so query them by name
		if name == route.AllSettings || name == route.AnySetting {
			names = append(append(names, slices.Collect(maps.Keys(s.serverConn.Set))...), slices.Collect(maps.Keys(s.settings.Values))...)
			if s.sessionPolicy != s.basePolicy {
				for _, own := range variable.Names {
					names = append(names, variable.Prefix+own)
				}
			}
		}
		if name == route.AnySetting { // pg_settings lists neither the role nor custom settings
			names = append(append(names, "role"), s.db.customSettingNames()...)
		}
		if name != route.AllSettings {
			names = append(names, name)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		value, reported := s.reportedParam(name)
		// If the connection's default differs from the session's, the reported value does not show
		// whether the command was SET or RESET. If a reload has made the connection read-only, a SET causes no report.
		return reported && name != readOnlySetting && setting.IsASCII(value) && !s.connDefaultDiffers(name)
	})
	// The report may come from a reload of the server's configuration, whose value must not follow the session to the next leader.
	if s.reportedParams[readOnlySetting] == "on" && s.settings.Values[readOnlySetting] != "on" {
		names = append(names, readOnlySetting)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// queueSettingsQuery queues a query for the values of the named settings. The argument set is true
// if those settings are known to have been set.
func (s *session) queueSettingsQuery(names []string, set bool) {
	sql := setting.ValuesQuery(names, set, s.customSettingsResetByBatch()...)
	// A follower would reject a default isolation level of serializable. With BEGIN, an error would leave the
	// transaction open.
	if !s.onLeader {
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
	s.dirtySettings = route.Union(s.dirtySettings, sets)
	switch changed := sets != "" || s.txnSettings != settingsUnchanged; {
	case c.ReadyStatus == wire.Idle:
		s.txnSettings = settingsUnchanged
	case changed && c.sawCommit:
		s.txnSettings = settingsCommitted
	case changed:
		s.txnSettings = max(s.txnSettings, settingsChanged)
	}
	if c.ReadyStatus != wire.Idle || s.dirtySettings == "" && !c.paramReported {
		return nil
	}
	if s.isFailedSet() {
		c.SettingsRow, s.dirtySettings = nil, ""
	}
	if c.class.Reset == route.ResetNone && s.dirtySettings != "" && areSettingsTooLarge(s.settings) {
		s.setPinReasons(s.pins | route.PinSetting)
		c.SettingsRow, s.dirtySettings = nil, ""
	}
	if c.failed && c.stmtCompleted { // discard the result of the settings query, which assumed that the SET would succeed
		c.SettingsRow = nil
	}
	for attempt := 0; ; attempt++ {
		reset, names := s.resetSettingsPredicate(), s.settingsNeedingQuery(s.dirtySettings)
		names = slices.DeleteFunc(names, reset)
		if attempt < 2 && slices.Contains(names, readOnlySetting) && !bytes.Contains(c.SettingsRow, []byte(" "+readOnlySetting)) {
			c.SettingsRow = nil // that query was sent before the server reported a reload
		}
		if len(names) == 0 || c.SettingsRow != nil {
			s.storeQueriedSettings(reset)
			return nil
		}
		if attempt == 2 || s.statements.UnnamedTooLong {
			s.setPinReasons(s.pins | route.PinSetting) // the values cannot be queried, so keep the connection that has them
			s.dirtySettings = ""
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
		case !succeeded || strings.Contains(name, ".") && s.settings.Brought[name] == "":
			return false
		case class.Reset == route.ResetDiscardAll:
			return true
		default:
			return class.Reset == route.ResetSettings && (class.Name == name || class.Name == "" && !role)
		}
	}
}

// storeQueriedSettings updates the recorded settings of the session and of its server connection.
// The values come from the proxy's settings query and from ParameterStatus messages. The reset
// function reports which settings the batch has reset.
func (s *session) storeQueriedSettings(reset func(name string) bool) {
	values, set := maps.Clone(s.settings.Values), maps.Clone(s.serverConn.Set)
	if values == nil {
		values = make(map[string]string)
	}
	if set == nil {
		set = make(map[string]string)
	}
	for _, all := range []map[string]string{values, set} {
		maps.DeleteFunc(all, func(name, _ string) bool { return reset(name) })
	}
	needsResync := false
	queried := make(map[string]bool)
	resets := route.HasSetting(s.dirtySettings, route.AllSettings)
	for field := range strings.FieldsSeq(string(s.cycle.SettingsRow)) {
		name, value, isSet := setting.ParseValueField(field)
		queried[name] = true
		if reset(name) || resets && value == "" && s.settings.Brought[name] != "" { // RESET leaves a custom setting as an empty string
			isSet = false
		}
		// Another session defined this custom setting on the connection.
		if value == "" && s.serverConn.Made[name] && !s.hasCustomSetting(name) {
			isSet = false
		}
		switch own, ok := variable.CutPrefix(name); {
		case ok && !s.applyQueriedVariable(own, value): // the value must be reset before the connection's next use
			delete(values, name)
			set[name], needsResync = "", true
			continue
		case ok:
			isSet = len(value) > 0
		}
		if !isSet || name == "role" && value == "none" && s.serverConn.StartsWithoutRole {
			delete(values, name)
			delete(set, name)
			continue
		}
		values[name], set[name] = value, value
		if told, reported := s.reportedParam(name); reported && name == readOnlySetting && told != value {
			s.deferParameterStatus(name)
			s.setReportedParam(name, value)
		}
	}
	for _, name := range s.reportedParamNames() {
		value, _ := s.reportedParam(name)
		base, known := s.settings.Base(name)
		_, inSession := values[name]
		switch {
		// After RESET the connection's value may differ from the session's default.
		case (reset(name) || queried[name] && !inSession) && setting.IsSettable(name):
			if known && value != base {
				s.deferParameterStatus(name)
				s.setReportedParam(name, base)
				s.syntax.ApplyParameter(setting.ReportedName(name), base)
			}
		case name == readOnlySetting && values[name] == value: // a reload can change the default, so the value at login does not stand for it
		case known && value == base:
			delete(values, name)
			if _, ok := set[name]; ok {
				set[name] = value
			}
		case !queried[name] && setting.IsASCII(value):
			values[name], set[name] = value, value
		}
	}
	for name, value := range s.settings.Brought {
		if _, ok := values[name]; !ok {
			values[name] = value
		}
	}
	if !maps.Equal(values, s.settings.Values) {
		changed := *s.settings
		changed.Values = values
		if role, ok := values["role"]; ok && setting.MayNeedPrivilege(s.settings.Values, values) {
			changed.ChangedAs = role
		}
		changed.AtParse = settingsAtParse(&changed)
		s.settings = &changed
		s.handleSettingsChange()
	}
	s.serverConn.Settings, s.serverConn.Set = s.settings, set
	recordCustomSettings(s.serverConn)
	if needsResync || !s.settingsInSync() {
		s.serverConn.Settings = nil
	}
	s.dirtySettings, s.cycle.paramReported = "", false
}

// settingsInSync reports whether the held connection has all the settings that the session needs.
func (s *session) settingsInSync() bool {
	for name, value := range s.wantedSettings(s.serverConn) {
		if now, ok := s.serverConn.Set[name]; (!ok || now != value) && setting.IsSettable(name) {
			return false
		}
	}
	return true
}

// parserSettingsKey returns a key of the settings that affect how a statement is parsed.
func parserSettingsKey(settings *backend.Settings) string {
	return setting.ParserSettingsKey(func(name string) (string, bool) {
		if value, ok := settings.Values[name]; ok || name == "session_authorization" {
			return value, ok
		}
		return settings.Base(name) // the default may differ between sessions that logged in at different times
	})
}

// cacheDerivedSettings caches the values that are derived from the settings and needed for every
// statement.
func (s *session) cacheDerivedSettings(parseContext string) {
	s.defaultSerializable = s.settings.Values["default_transaction_isolation"] == "serializable"
	s.searchPath = s.settings.Of("search_path")
	if s.serverTimeouts = parseServerTimeouts(s.settings); s.serverTimeouts.shortest() > 0 {
		s.srv.requestTimeoutCheck()
	}
	if len(parseContext) > entryOverhead { // every statement keeps its context, and search_path can be very long
		parseContext = fmt.Sprintf("%x", sha256.Sum256([]byte(parseContext)))
	}
	// The login role determines what "$user" means, and client_encoding determines how the names of
	// result columns are sent.
	s.parseContext = unique.Make(s.connSpec.fingerprint + "\x00" + s.settings.Of("client_encoding") + "\x00" + parseContext).Value()
}

// handleSettingsChange recomputes the values derived from the settings. No setting but
// search_path changes a prepared statement.
func (s *session) handleSettingsChange() {
	path := s.searchPath
	if s.cacheDerivedSettings(parserSettingsKey(s.settings)); s.searchPath == path {
		return
	}
	context := prepared.Context{Key: s.parseContext, PrivateKey: s.privateStatementKey(), Settings: s.settings.AtParse, DDLCount: s.db.ChangeCount()}
	s.statements.ChangeSearchPath(context, s.waiter.Yield)
}

// statementSharingKey returns the parse context for a statement that is prepared now: a key that
// must be equal for sessions to share the statement. The key is unique to this session if the
// session may have local settings, uncommitted DDL, temporary objects, or statements whose effects
// are not yet known.
func (s *session) statementSharingKey() string {
	if s.txn.MayHave(txn.LocalSettings) || s.unresolved != nil || s.txn.MayHave(txn.DDL) || s.mayHaveTempObjects() {
		return s.privateStatementKey()
	}
	return s.parseContext
}

// privateStatementKey returns a parse context (the key under which prepared statements are shared)
// that no other session has.
func (s *session) privateStatementKey() string {
	return s.parseContext + "\x00" + strconv.Itoa(int(s.pid))
}

// hasAllSettings reports whether the session has set all of the named settings. If so, they have the
// same values on every node.
func (s *clientSettings) hasAllSettings(names string) bool {
	for name := range strings.FieldsSeq(names) {
		if _, ok := s.settings.Values[name]; !ok {
			return false
		}
	}
	return true
}

// revertReportedParams is called after a connection was lost together with parameter changes that
// the client had already been told about. It undoes those changes, and returns the ParameterStatus
// messages that tell the client the restored values.
func (s *session) revertReportedParams() (messages []byte) {
	s.dirtySettings, s.txnSettings = "", settingsUnchanged
	for _, name := range s.reportedParamNames() {
		current := s.settings.Of(name)
		if reported, _ := s.reportedParam(name); current == reported || name == "in_hot_standby" {
			continue
		}
		s.recordParameterStatus(setting.ReportedName(name), current)
		messages = wire.AppendParameterStatus(messages, setting.ReportedName(name), current)
	}
	s.cycle.paramReported = false
	return messages
}

// deferParameterStatusIfNeeded reports whether a ParameterStatus must be withheld until the end of the batch,
// and if so records the value that the client currently has. A report is withheld if the proxy's
// own Sync caused it (the forwarded argument is false), or if RESET on this connection may give a
// value other than the session's default.
func (s *session) deferParameterStatusIfNeeded(name string, forwarded bool) bool {
	name = strings.ToLower(name)
	// If the client sent settings at startup, defer every ParameterStatus message so that the
	// messages stay in order.
	mustDefer := !forwarded || s.settings.Brought != nil || s.connDefaultDiffers(name)
	if _, ok := s.deferred.params[name]; ok || !mustDefer {
		return ok
	}
	s.deferParameterStatus(name)
	return true
}

func (s *session) deferParameterStatus(name string) {
	if _, ok := s.deferred.params[name]; ok {
		return
	}
	if s.deferred.params == nil {
		s.deferred.params = make(map[string]string)
	}
	s.deferred.params[name], _ = s.reportedParam(name)
}

// appendReadyForQuery appends the deferred ParameterStatus messages and ReadyForQuery.
func (s *session) appendReadyForQuery(p []byte, status byte) []byte {
	p = append(p, s.deferred.messages...)
	if s.deferred.params != nil {
		for _, name := range sortedKeys(s.deferred.params) {
			if now, _ := s.reportedParam(name); now != s.deferred.params[name] {
				p = wire.AppendParameterStatus(p, setting.ReportedName(name), now)
			}
		}
	}
	s.deferred.messages, s.deferred.params = nil, nil
	return wire.AppendReadyForQuery(p, status)
}
