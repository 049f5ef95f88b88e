package session

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The settings at parse time determine how a statement's string literals are read, the values of
// its constants, and the privilege checks on its schemas. A later SET changes none of these, except
// for search_path (RevalidateCachedQuery in utils/cache/plancache.c). So when a connection must
// prepare a session's statement after a SET, it does so under the statement's original settings.
// A copy that a session has used under other settings is reserved for such uses by that session.

// noParseSettings is the result of settingsAtParse for most sessions.
var noParseSettings = new(backend.Settings)

// settingsAtParse returns the value for settings.AtParse: the settings that affect parsing, except
// search_path. A statement that kept all settings would keep up to maxSettingsBytes, which no limit counts.
func settingsAtParse(settings *backend.Settings) *backend.Settings {
	values := make(map[string]string)
	for _, name := range setting.ParserSettings {
		if value, ok := settings.Values[name]; ok && name != "search_path" {
			values[name] = strings.Clone(value) // the value may be a part of a longer string
		}
	}
	if len(values) == 0 {
		return noParseSettings
	}
	return &backend.Settings{Values: values}
}

// reportedParserSettings are the settings that affect constants and that a server reports with each
// ReadyForQuery. The proxy knows their values inside a transaction too, and those of SET LOCAL.
var reportedParserSettings = [...]string{"datestyle", "intervalstyle", standardStringsSetting, "timezone"}

// currentParseSettings returns s.settings.AtParse, with the changes that the open transaction is known to have made.
func (s *clientSettings) currentParseSettings() *backend.Settings {
	current := s.settings.AtParse
	if len(s.reportedParams) == 0 {
		return current
	}
	for _, name := range reportedParserSettings {
		if value, reported := s.reportedParam(name); reported && value != s.settings.Of(name) {
			values := map[string]string{}
			maps.Copy(values, current.Values)
			values[name] = value
			current = &backend.Settings{Values: values}
		}
	}
	return current
}

// namesReportedParserSetting reports whether statements of this class may set one of reportedParserSettings.
func namesReportedParserSetting(class *route.Class) bool {
	return slices.ContainsFunc(reportedParserSettings[:], func(name string) bool { return namesSetting(class, name) })
}

func namesSetting(class *route.Class, name string) bool {
	return class.Name == name || strings.Contains(class.Sets, name) && slices.Contains(strings.Fields(class.Sets), name)
}

// recordSettingsOfLateParses gives the statements that the finished batch prepared after a SET the
// settings that the server has reported since. Such a statement is private to the session.
func (s *session) recordSettingsOfLateParses() {
	for i := range s.cycle.steps {
		if st := &s.cycle.steps[i]; st.followsSet && st.applied {
			st.stmt.settings = s.currentParseSettings()
		}
	}
}

// commandsToRestoreParseSettings returns the SQL commands that restore the settings that affect parsing,
// except search_path, to the values they had when stmt was first prepared.
func (s *clientSettings) commandsToRestoreParseSettings(stmt *statement) []string {
	// The commands run ahead of the batch, and the Parse then takes a snapshot too early for a LOCK. So
	// they are not used just because the open transaction has changed a setting.
	if stmt.settings == nil || stmt.settings == s.settings.AtParse || maps.Equal(stmt.settings.Values, s.settings.AtParse.Values) {
		return nil
	}
	return setting.Diff(s.currentParseSettings().Values, stmt.settings.Values).Commands
}

// hasStringConstant reports whether the text may contain a string constant, in single or dollar quotes.
func hasStringConstant(text []byte) bool {
	for i, c := range text {
		if c == '\'' || c == '$' && i+1 < len(text) && (text[i+1] < '0' || text[i+1] > '9') {
			return true
		}
	}
	return false
}

// dependsOnConstantSettings reports whether route.ConstantSettings may affect the meaning of a text.
func dependsOnConstantSettings(text []byte) bool {
	return hasStringConstant(text) || bytes.Contains(bytes.ToLower(text), []byte("null")) // transform_null_equals
}

// hasOtherConstantSettings reports whether the session is known to have other values of
// route.ConstantSettings than stmt was first prepared with, and whether that may matter.
func (s *clientSettings) hasOtherConstantSettings(stmt *statement) bool {
	if !stmt.hasConstants {
		return false
	}
	current := s.currentParseSettings()
	valueIn := func(changed *backend.Settings, name string) string {
		value, ok := changed.Values[name]
		if !ok {
			value, _ = s.settings.Base(name)
		}
		return value
	}
	return stmt.settings != current && slices.ContainsFunc(route.ConstantSettings, func(name string) bool {
		return valueIn(stmt.settings, name) != valueIn(current, name)
	})
}

// mayAnalyzeWithOtherSettings reports whether a message that is queued now may give the connection's
// copy of stmt other constants than its first Parse did. Any Bind or Describe can, because a server
// analyzes a statement again after an invalidation, such as by ANALYZE.
func (s *session) mayAnalyzeWithOtherSettings(stmt *statement) bool {
	return stmt.hasConstants && (s.changedConstants || s.cycle.class.Constants && s.cycle.hasQueuedExecute() || s.hasOtherConstantSettings(stmt))
}

// hasQueuedExecute reports whether a statement of the client may run ahead of the next message to be queued.
func (c *cycle) hasQueuedExecute() bool {
	return c.sentToServer || slices.ContainsFunc(c.steps, func(st step) bool { return st.typ == wire.Execute && st.action != actionConsume })
}

// prepareWithOriginalSettings finds the batch's statements that are not yet prepared on the
// connection and whose Parse ran under different settings, and prepares them under those original
// settings.
func (s *session) prepareWithOriginalSettings() error {
	c := &s.cycle
	if s.txnStatus == wire.Failed || s.serverConn.Statements.Own != nil {
		return nil
	}
	for i := c.nextUnsent; i < len(c.steps); i++ {
		st := &c.steps[i]
		if st.form == formMalformed || st.stmt == nil || st.stmt.unnamed || st.typ != wire.Bind && st.typ != wire.Describe || s.isPreparedOnConn(st.stmt, st.name) {
			continue
		}
		if err := s.prepareIfSettingsDiffer(st.stmt); err != nil {
			return err
		}
	}
	return nil
}

// prepareIfSettingsDiffer prepares a statement that the connection lacks under its original settings,
// unless the session still has them.
func (s *session) prepareIfSettingsDiffer(stmt *statement) error {
	commands := s.commandsToRestoreParseSettings(stmt)
	if len(commands) == 0 {
		return nil
	}
	return s.queryBeforeBatch(func() error {
		return s.prepareWithSettings(commands, func() {
			s.queueParse(s.serverConn, step{typ: wire.Parse, action: actionConsume, stmt: stmt})
		})
	})
}

// prepareWithSettings runs the given commands and then calls the prepare function, inside a
// transaction or savepoint that it rolls back afterwards. The prepared statement survives the
// rollback. If the Parse fails, the client gets the error when it runs the statement.
func (s *session) prepareWithSettings(commands []string, prepare func()) error {
	begin, end := "BEGIN", []string{"ROLLBACK"}
	if s.txnStatus == wire.InTx {
		begin, end = "SAVEPOINT lsnproxy_before", []string{"ROLLBACK TO SAVEPOINT lsnproxy_before", "RELEASE SAVEPOINT lsnproxy_before"}
	}
	s.ensureServerWriteBuffer()
	s.queueQuery(begin)
	for _, sql := range commands {
		s.queueQuery(sql)
	}
	prepare()
	s.queueSync()
	for _, sql := range end {
		s.queueQuery(sql)
	}
	return s.awaitInternalResponses()
}

// prepareDescribedStatements prepares, in a separate round trip, the statements that the batch
// describes but that are not yet prepared on the connection. A Parse takes a snapshot and a
// Describe does not, so adding a Parse to the batch would make a later SET TRANSACTION fail. If
// anything is prepared, the internal queries in preQueries run first. It returns the queries that
// have not run.
func (s *session) prepareDescribedStatements(b *batch, preQueries []string) ([]string, error) {
	if s.txnStatus != wire.Idle || b.complete && !s.cycle.class.Multi {
		return preQueries, nil
	}
	c, connStmts := &s.cycle, &s.serverConn.Statements
	for i := c.nextUnsent; i < len(c.steps); i++ {
		st := &c.steps[i]
		switch {
		case st.typ == wire.Parse: // the client's own Parse takes a snapshot anyway
			return preQueries, nil
		case st.form == formMalformed || st.typ != wire.Describe || st.stmt == nil || connStmts.Own != nil:
			continue
		case st.stmt.unnamed && connStmts.Unnamed == st.stmt.id && len(preQueries) == 0, !st.stmt.unnamed && s.isPreparedOnConn(st.stmt, st.name):
			continue
		}
		err := s.queryBeforeBatch(func() error {
			s.ensureServerWriteBuffer()
			for _, sql := range preQueries {
				s.queueQuery(sql)
			}
			s.ensurePrepared(s.serverConn, st.stmt, st.name)
			return s.sendSyncAndWait()
		})
		if preQueries = nil; err != nil {
			return nil, err
		}
	}
	return preQueries, nil
}
