package session

import (
	"maps"
	"slices"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session's settings go with it from connection to connection. What they are
// is asked once the session is idle after a statement that may have changed
// them: then SET and ROLLBACK have had their say. A connection that was last used
// with other settings is brought in line in front of the next statement.
//
// What a session has set is asked, not guessed from the text: route says which settings a
// statement may change (its own SET, set_config, the functions that it calls), and one question
// behind the batch asks for their values. What servers report unasked needs no question, and a
// setting that equals what the client was told at its login is not carried.

// clientSettings are the settings that a session takes along from connection to connection.
type clientSettings struct {
	settings            *backend.Settings // as of when the session was last idle
	syntax              sqlSyntax
	defaultSerializable bool              // transactions are by default: no follower takes them
	reportedParams      map[string]string // the parameters that the client was last told otherwise than its settings have them by default; names in lower case
	dirtySettings       string            // settings whose values are to be asked once the session is idle
	parseContext        string            // the settings that prepared statements depend on
	searchPath          string            // search_path among them
}

// recordParameterStatus notes a parameter that the server has reported to the client, in the place
// where it would stand on a direct connection.
func (s *session) recordParameterStatus(name, value string) {
	s.syntax.applyParameter(name, value)
	s.setReportedParam(strings.ToLower(name), value)
	s.cycle.paramReported = true
}

// setReportedParam notes what the client has been told of a parameter, or is about to be.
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

// reportedParam returns what the client was last told of a setting that servers report.
func (s *clientSettings) reportedParam(name string) (value string, reported bool) {
	if value, reported = s.reportedParams[name]; reported {
		return value, true
	}
	if _, reported = s.settings.Begun[name]; !reported {
		return "", false
	}
	return s.settings.Base(name)
}

// reportedParamNames are the names of all that it was told.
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

// defaultDiffers reports whether RESET on the held connection makes something else of a setting than
// it does for the session.
func (s *session) defaultDiffers(name string) bool {
	base, known := s.settings.Base(name)
	if !known {
		return false
	}
	value, known := s.serverConn.Default(name)
	return !known || value != base
}

// mayChangeSettings reports whether the cycle may leave the session with other settings.
func (s *session) mayChangeSettings() bool {
	return s.dirtySettings != "" || s.cycle.class.Sets != "" || s.cycle.paramReported
}

// settingsToQueryAfter returns what is to be asked behind a batch that leaves the session
// idle, if nothing has to be known of its outcome first.
func (s *session) settingsToQueryAfter(b *batch) []string {
	sets := s.settingsToQueryNow(b.class.Sets)
	if !b.complete || s.dirtySettings == "" && sets == "" || s.unnamedTooLong || !s.endsIdle(&b.class) {
		return nil
	}
	return s.unreportedSettings(route.Union(s.dirtySettings, sets))
}

// isStandaloneSet reports whether a statement of this class, if it succeeds, has surely
// set what is to be asked: what a SET that fails leads to is not looked at.
func (s *session) isStandaloneSet(class *route.Class) bool {
	return s.txnStatus == wire.Idle && s.cycle.hasBind && s.cycle.hasExecute && s.dirtySettings == "" && class.Reason == route.ReasonSetting && class.Reset == route.ResetNone
}

// endsIdle reports whether the session will surely be idle after a statement of
// this class, and the server ready for a question of ours.
func (t *txnState) endsIdle(class *route.Class) bool {
	if class.CopyIn || class.Multi || class.Chain {
		return false
	}
	if t.txnStatus == wire.Idle {
		return class.Kind == route.Write
	}
	return class.Kind == route.Commit || class.Kind == route.Rollback
}

// unreportedSettings returns the names, of those that were touched, whose values the server
// does not report unasked.
func (s *session) unreportedSettings(dirty string) []string {
	var names []string
	for name := range strings.FieldsSeq(dirty) {
		if name == route.AllSettings || name == route.AnySetting { // what is not set any more is not listed
			names = append(append(names, slices.Collect(maps.Keys(s.serverConn.Set))...), slices.Collect(maps.Keys(s.settings.Values))...)
			if s.sessionPolicy != s.basePolicy {
				for _, own := range variable.Names {
					names = append(names, variable.Prefix+own)
				}
			}
		}
		if name == route.AnySetting { // the server lists neither the role nor custom settings
			names = append(append(names, "role"), s.db.customSettingNames()...)
		}
		if name != route.AllSettings {
			names = append(names, name)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		value, reported := s.reportedParam(name)
		return reported && setting.IsASCII(value) && !s.defaultDiffers(name) // else SET and RESET may come to the same there
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// queueSettingsQuery asks for the values of settings, which set says are known to have been set.
func (s *session) queueSettingsQuery(names []string, set bool) {
	sql := setting.ValuesQuery(names, set)
	if !s.onLeader { // which may not take the session's own default
		sql = "BEGIN ISOLATION LEVEL READ COMMITTED; " + sql + "; COMMIT"
	}
	s.serverOut = wire.AppendQuery(s.serverOut, sql)
	s.cycle.addInternalStep(step{typ: wire.Query, purpose: purposeReadSettings})
	s.cycle.nextUnsent = len(s.cycle.steps)
}

// refreshSettings finds out, once the session is idle, which settings it has now.
func (s *session) refreshSettings() error {
	c := &s.cycle
	s.dirtySettings = route.Union(s.dirtySettings, s.settingsToQueryNow(c.class.Sets))
	if c.readyStatus != wire.Idle || s.dirtySettings == "" && !c.paramReported {
		return nil
	}
	if s.isFailedSet() {
		c.settingsRow, s.dirtySettings = nil, ""
		s.storeQueriedSettings(func(string) bool { return false }) // what the server has reported on the way
		return nil
	}
	if c.failed && c.stmtCompleted { // it was taken to be set
		c.settingsRow = nil
	}
	for attempt := 0; ; attempt++ {
		reset, names := s.resetMatcher(), s.unreportedSettings(s.dirtySettings)
		names = slices.DeleteFunc(names, reset)
		if len(names) == 0 || c.settingsRow != nil {
			s.storeQueriedSettings(reset)
			return nil
		}
		if attempt == 2 || s.unnamedTooLong {
			s.setPins(s.pins | route.PinSetting) // they cannot be told: they stay where they are
			s.dirtySettings = ""
			return nil
		}
		s.ensureServerOut()
		s.queueSettingsQuery(names, false)
		if err := s.awaitInternalResponses(); err != nil {
			return err
		}
	}
}

// isFailedSet reports whether the batch was one SET that failed: then nothing has
// changed, and its name may be one that cannot be set.
func (s *session) isFailedSet() bool {
	c := &s.cycle
	return s.txnStatus == wire.Idle && c.hasExecute && c.failedWithoutEffect() && !c.class.Multi && c.class.Reason == route.ReasonSetting
}

// resetMatcher returns whether a setting is known to be back at the connection's own
// default. What a custom setting is then, the server has to tell.
func (s *session) resetMatcher() func(name string) bool {
	class := s.cycle.class
	succeeded := s.txnStatus == wire.Idle && s.cycle.hasExecute && !class.Multi && !s.cycle.failed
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

// storeQueriedSettings makes what has been found out the session's settings, and the
// connection's.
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
	resets := slices.Contains(strings.Fields(s.dirtySettings), route.AllSettings)
	for field := range strings.FieldsSeq(string(s.cycle.settingsRow)) {
		name, value, isSet := setting.ParseValueField(field)
		queried[name] = true
		if reset(name) || resets && value == "" && s.settings.Brought[name] != "" { // an empty string is what RESET leaves of a custom setting
			isSet = false
		}
		if value == "" && s.serverConn.Made[name] && !s.hasCustomSetting(name) { // another session has made it
			isSet = false
		}
		switch own, ok := variable.CutPrefix(name); {
		case ok && (own == "token" || !s.applyQueriedVariable(own, value)): // to be taken away before the connection's next use
			delete(values, name)
			set[name], needsResync = "", true
			continue
		case ok:
			isSet = len(value) > 0
		}
		if !isSet || name == "role" && value == "none" {
			delete(values, name)
			delete(set, name)
			continue
		}
		values[name], set[name] = value, value
	}
	for _, name := range s.reportedParamNames() {
		value, _ := s.reportedParam(name)
		base, known := s.settings.Base(name)
		_, inSession := values[name]
		switch {
		case (reset(name) || queried[name] && !inSession) && setting.IsSettable(name): // on the server it may be another now
			if known && value != base {
				s.deferParam(name)
				s.setReportedParam(name, base)
				s.syntax.applyParameter(setting.ReportedName(name), base)
			}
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

// settingsInSync reports whether all that the session wants to be set on the held connection is.
func (s *session) settingsInSync() bool {
	for name, value := range s.wantedSettings(s.serverConn) {
		if now, ok := s.serverConn.Set[name]; (!ok || now != value) && setting.IsSettable(name) {
			return false
		}
	}
	return true
}

// parseContextOf is what settings make of a statement.
func parseContextOf(settings *backend.Settings) string {
	return setting.ParserSettingsKey(func(name string) (string, bool) {
		if value, ok := settings.Values[name]; ok || name == "session_authorization" {
			return value, ok
		}
		return settings.Base(name) // which may have been another for those who came earlier
	})
}

// cacheDerivedSettings keeps at hand what each statement needs to know of the settings.
func (s *session) cacheDerivedSettings(parseContext string) {
	s.defaultSerializable = s.settings.Values["default_transaction_isolation"] == "serializable"
	s.searchPath = s.settings.Of("search_path")
	// The login role decides "$user", and the encoding how the names of result columns are sent.
	s.parseContext = unique.Make(s.connSpec.fingerprint + "\x00" + s.settings.Of("client_encoding") + "\x00" + parseContext).Value()
}

// handleSettingsChange works out anew what follows from the settings. Statements that were
// prepared under another search_path are prepared again where they are not known,
// under the present settings, since a server looks up their names anew for it
// (RevalidateCachedQuery in utils/cache/plancache.c). Nothing else changes them.
func (s *session) handleSettingsChange() {
	path := s.searchPath
	if s.cacheDerivedSettings(parseContextOf(s.settings)); s.searchPath == path {
		return
	}
	for name, st := range s.statements {
		parseContext := s.parseContext
		if st.isProxyExplain() {
			parseContext += explainMark
		}
		replacement := s.db.statements.acquire(parseContext, s.settings, st.body, s.db.ChangeCount())
		if params := st.paramDescription.Load(); params != nil {
			replacement.paramDescription.CompareAndSwap(nil, params) // which the server does not work out anew
		}
		s.statements[name] = replacement
		s.db.statements.release(st)
	}
	s.expirePreparedCopies()
	if s.unnamed != nil {
		s.unnamed = newUnnamedStatement(s.unnamed.parseContext, s.unnamed.body)
	}
}

// maySetLocalSettings reports whether a statement of this class may change settings until
// the end of the transaction.
func maySetLocalSettings(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonSetting, route.ReasonSessionState, route.ReasonCursor, route.ReasonMultiple, route.ReasonUnreadable:
		return true
	}
	return class.Local || class.Sets != ""
}

// currentParseContext is what a statement that is prepared now depends on. In a transaction
// that may have settings or DDL of its own, with temporary objects, or while it is not known what the
// session has, no other session's statement is known to be the same.
func (s *session) currentParseContext() string {
	if s.hasLocalSettings || s.unresolved != nil || s.ranDDL || s.mayHaveTempObjects() {
		return s.privateParseContext()
	}
	return s.parseContext
}

// privateParseContext is a meaning that no other session has.
func (s *session) privateParseContext() string { return s.parseContext + "\x00" + itoa(int(s.pid)) }

// hasSetAll reports whether all of the settings are the session's own, and so the
// same on every node.
func (s *clientSettings) hasSetAll(names string) bool {
	for name := range strings.FieldsSeq(names) {
		if _, ok := s.settings.Values[name]; !ok {
			return false
		}
	}
	return true
}

// revertReportedParams returns what tells the client its settings again, where it has been told
// of some that went with a connection.
func (s *session) revertReportedParams() (messages []byte) {
	s.dirtySettings = ""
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

// deferParamIfNeeded reports whether the client is to be told of a parameter only when its batch is
// over, because a Sync of ours has made the server report it, or a RESET that led elsewhere
// than it does for the client, and notes what it was told last. passes says that no such
// Sync is due now.
func (s *session) deferParamIfNeeded(name string, forwarded bool) bool {
	name = strings.ToLower(name)
	mustDefer := !forwarded || s.settings.Brought != nil || s.defaultDiffers(name) // of those who have brought something all, for the sake of the order
	if _, ok := s.deferred.params[name]; ok || !mustDefer {
		return ok
	}
	s.deferParam(name)
	return true
}

func (s *session) deferParam(name string) {
	if _, ok := s.deferred.params[name]; ok {
		return
	}
	if s.deferred.params == nil {
		s.deferred.params = make(map[string]string)
	}
	s.deferred.params[name], _ = s.reportedParam(name)
}

// appendReadyForQuery appends what the client has not been told of its settings yet, and that its
// batch is over.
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
