package outbound

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
)

// The settings at parse time determine how a statement's string literals are read, the values of
// its constants, and the privilege checks on its schemas. A later SET changes none of these, except
// for search_path (RevalidateCachedQuery in utils/cache/plancache.c). So when a connection must
// prepare a session's statement after a SET, it does so under the statement's original settings. That
// happens at the statement's place in the batch: an earlier Parse would take a snapshot and locks too soon.
// The original role is only a fallback, because under another role a server may resolve the names again.
// A copy that a session has used under other settings is reserved for such uses by that session.

// ParseSettingsQuery returns the settings that affect parsing.
var ParseSettingsQuery = setting.ValuesQuery(setting.ParserSettings, true)

// queueParseSettingsQuery asks the server for the settings under which it has just prepared stmt.
func (q *Queue) queueParseSettingsQuery(stmt *prepared.Statement) {
	q.Request.OpenPortal(ParseSettingsQuery)
	q.Request.Execute(exchange.InternalName, 0, exchange.Step{Result: exchange.ResultParseSettings, Stmt: stmt})
	q.Request.ClosePortal(exchange.InternalName, exchange.Step{})
}

// mayAnalyzeWithOtherSettings reports whether a message that is queued now may give the connection's
// copy of stmt other constants than its first Parse did. Any Bind or Describe can, because a server
// analyzes a statement again after an invalidation, such as by ANALYZE.
func (q *Queue) mayAnalyzeWithOtherSettings(stmt *prepared.Statement) bool {
	return stmt.HasConstants && (q.Txn.MayHave(txn.Constants) || q.Request.Class.Constants && q.Request.HasQueuedExecute() || q.Settings.HasOtherConstants(stmt))
}

// settingsToRestore returns the settings of the first Parse of stmt that a Parse which is queued now may
// lack. They apply only under the conditions in onlyIf: if the transaction has set another search path,
// a server analyzes the statement again under the current settings.
func (q *Queue) settingsToRestore(stmt *prepared.Statement) (restore, onlyIf []setting.Assignment) {
	if stmt.Settings == nil { // for example, one of the proxy's own statements
		return nil, nil
	}
	class, followsExecute := &q.Request.Class, q.Request.HasQueuedExecute()
	add := func(names ...string) {
		for _, name := range names {
			restore = append(restore, q.Settings.ParseSetting(stmt.Settings, name))
		}
	}
	// The encoding is that of the text, and of the result's column names.
	changed := q.Settings.HasChangedSince(stmt, "client_encoding") || followsExecute && clientsettings.MaySet(class, "client_encoding")
	if stmt.Analyzed && changed || !stmt.ASCII && (changed || q.Txn.MayHave(txn.Constants) || followsExecute && clientsettings.MaySetConstants(class)) {
		add("client_encoding")
	}
	if !stmt.Analyzed { // the query that restores settings would take a snapshot, so it must be really needed
		if stmt.HasConstants && q.Settings.HasChangedSince(stmt, "backslash_quote", clientsettings.StandardStrings) {
			add("backslash_quote", clientsettings.StandardStrings)
		}
		return restore, nil
	}
	if q.mayAnalyzeWithOtherSettings(stmt) || stmt.HasConstants && followsExecute && clientsettings.MaySetConstants(class) {
		add(route.ConstantSettings...)
	}
	if q.Request.RestoresRole && q.Settings.HasChangedSince(stmt, "session_authorization") {
		add("session_authorization")
	}
	if q.Request.RestoresRole {
		add("role")
	}
	if restore == nil || !q.Txn.MayHave(txn.LocalSettings) && !(followsExecute && txn.MaySetLocalSettings(class)) {
		return restore, nil
	}
	if path := *cmp.Or(stmt.LocalPath, &q.Settings.SearchPath); len(path) <= clientsettings.MaxComparedPath {
		onlyIf = []setting.Assignment{{Name: "search_path", Value: path}}
	}
	return restore, onlyIf
}

// queueParseWithOriginalSettings queues the internal Parse st under the given statement name. If the
// settings may have changed since the client's Parse, they are restored around it.
func (q *Queue) queueParseWithOriginalSettings(name string, st exchange.Step) {
	restore, onlyIf := q.settingsToRestore(st.Stmt)
	if restore != nil {
		q.Request.OpenPortal(setting.SwapQuery(restore, onlyIf))
		q.Request.Execute(exchange.InternalName, len(restore), exchange.Step{})
	}
	q.Request.Parse(name, st.Stmt.ParseBody(q.Held.Conn.DatabaseOID), st)
	if onConn := &q.Held.Conn.Statements; onConn.Own == nil {
		q.queueResultTypeCheck(name, st.Stmt)
	} else { // the client may never use the statement, and must still be able to deallocate it
		onConn.Unchecked[name] = struct{}{}
	}
	if restore != nil {
		q.Request.Execute(exchange.InternalName, 0, exchange.Step{})
		q.Request.ClosePortal(exchange.InternalName, exchange.Step{})
	}
}
