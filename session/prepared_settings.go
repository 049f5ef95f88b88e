package session

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The settings at parse time determine how a statement's string literals are read, the values of
// its constants, and the privilege checks on its schemas. A later SET changes none of these, except
// for search_path (RevalidateCachedQuery in utils/cache/plancache.c). So when a connection must
// prepare a session's statement after a SET, it does so under the statement's original settings. That
// happens at the statement's place in the batch: an earlier Parse would take a snapshot and locks too soon.
// The original role is only a fallback, because under another role a server may resolve the names again.
// A copy that a session has used under other settings is reserved for such uses by that session.

var parseSettingsQuery = setting.ValuesQuery(setting.ParserSettings, true)

// queueParseSettingsQuery asks the server for the settings under which it has just prepared stmt.
func (s *session) queueParseSettingsQuery(stmt *prepared.Statement) {
	s.req.OpenPortal(parseSettingsQuery)
	s.req.Execute(exchange.InternalName, 0, exchange.Step{Result: exchange.ResultParseSettings, Stmt: stmt})
	s.req.ClosePortal(exchange.InternalName, exchange.Step{})
}

// mayAnalyzeWithOtherSettings reports whether a message that is queued now may give the connection's
// copy of stmt other constants than its first Parse did. Any Bind or Describe can, because a server
// analyzes a statement again after an invalidation, such as by ANALYZE.
func (s *session) mayAnalyzeWithOtherSettings(stmt *prepared.Statement) bool {
	return stmt.HasConstants && (s.txn.MayHave(txn.Constants) || s.req.Class.Constants && s.req.HasQueuedExecute() || s.settings.HasOtherConstants(stmt))
}

// settingsToRestore returns the settings of the first Parse of stmt that a Parse which is queued now may
// lack. They apply only under the conditions in onlyIf: if the transaction has set another search path,
// a server analyzes the statement again under the current settings.
func (s *session) settingsToRestore(stmt *prepared.Statement) (restore, onlyIf []setting.Assignment) {
	if stmt.Settings == nil { // for example, one of the proxy's own statements
		return nil, nil
	}
	class, followsExecute := &s.req.Class, s.req.HasQueuedExecute()
	add := func(names ...string) {
		for _, name := range names {
			restore = append(restore, s.settings.ParseSetting(stmt.Settings, name))
		}
	}
	// The encoding is that of the text, and of the result's column names.
	changed := s.settings.HasChangedSince(stmt, "client_encoding") || followsExecute && clientsettings.MaySet(class, "client_encoding")
	if stmt.Analyzed && changed || !stmt.ASCII && (changed || s.txn.MayHave(txn.Constants) || followsExecute && clientsettings.MaySetConstants(class)) {
		add("client_encoding")
	}
	if !stmt.Analyzed { // the query that restores settings would take a snapshot, so it must be really needed
		if stmt.HasConstants && s.settings.HasChangedSince(stmt, "backslash_quote", clientsettings.StandardStrings) {
			add("backslash_quote", clientsettings.StandardStrings)
		}
		return restore, nil
	}
	if s.mayAnalyzeWithOtherSettings(stmt) || stmt.HasConstants && followsExecute && clientsettings.MaySetConstants(class) {
		add(route.ConstantSettings...)
	}
	if s.req.RestoresRole && s.settings.HasChangedSince(stmt, "session_authorization") {
		add("session_authorization")
	}
	if s.req.RestoresRole {
		add("role")
	}
	if restore == nil || !s.txn.MayHave(txn.LocalSettings) && !(followsExecute && txn.MaySetLocalSettings(class)) {
		return restore, nil
	}
	if path := *cmp.Or(stmt.LocalPath, &s.settings.SearchPath); len(path) <= clientsettings.MaxComparedPath {
		onlyIf = []setting.Assignment{{Name: "search_path", Value: path}}
	}
	return restore, onlyIf
}

// queueParseWithOriginalSettings queues the internal Parse st under the given statement name. If the
// settings may have changed since the client's Parse, they are restored around it.
func (s *session) queueParseWithOriginalSettings(name string, st exchange.Step) {
	restore, onlyIf := s.settingsToRestore(st.Stmt)
	if restore != nil {
		s.req.OpenPortal(setting.SwapQuery(restore, onlyIf))
		s.req.Execute(exchange.InternalName, len(restore), exchange.Step{})
	}
	s.req.Parse(name, st.Stmt.ParseBody(s.held.Conn.DatabaseOID), st)
	if onConn := &s.held.Conn.Statements; onConn.Own == nil {
		s.queueResultTypeCheck(name, st.Stmt)
	} else { // the client may never use the statement, and must still be able to deallocate it
		onConn.Unchecked[name] = struct{}{}
	}
	if restore != nil {
		s.req.Execute(exchange.InternalName, 0, exchange.Step{})
		s.req.ClosePortal(exchange.InternalName, exchange.Step{})
	}
}

// prepareFirstStatement prepares the batch's first statement in a separate round trip, in two cases. An error
// other than a cancellation or a timeout is ignored, because the batch raises it again.
//
//   - The statement may write, and a setting has changed since the client's Parse. Restoring the setting takes
//     a SELECT. If that ran in the same implicit transaction, a CALL could not COMMIT on PostgreSQL 18.
//   - The session's role has changed. If the current role lacks USAGE on a schema, the original role is tried.
func (s *session) prepareFirstStatement() error {
	c := &s.req.Cycle
	if s.txn.ServerStatus() == wire.Failed || len(c.Unsent()) == 0 || s.held.Conn.Statements.Own != nil {
		return nil
	}
	st := &c.Unsent()[0]
	if st.Type != wire.Bind && st.Type != wire.Describe || st.Stmt == nil || !s.settings.HasChangedSince(st.Stmt, setting.ParserSettings...) {
		return nil
	}
	if !s.settings.HasOtherRole(st.Stmt) && (s.txn.IsOnServer() || sqltext.IsRead(c.Class.Kind)) || s.isPreparedOnConn(st.Stmt, st.Name) {
		return nil
	}
	return s.queryBeforeBatch(func() error {
		err := s.prepareUnderEitherRole(st.Stmt, func() { s.ensurePrepared(s.held.Conn, st.Stmt, st.Name) })
		// The batch would wait for the same lock again.
		if err == nil && (c.FailedWith(sqlstate.QueryCanceled) || c.FailedWith(sqlstate.LockNotAvailable)) {
			return wire.DecodeError(c.ErrorResponse)
		}
		return err
	})
}

// prepareUnderEitherRole runs the Parse of stmt that queue appends. If the current role lacks a privilege,
// it tries again under the role of the first Parse. Errors are ignored.
func (s *session) prepareUnderEitherRole(stmt *prepared.Statement, queue func()) error {
	c := &s.req.Cycle
	c.ErrorResponse = nil
	err := s.queryIgnoringErrors(queue)
	if err != nil || !s.settings.HasOtherRole(stmt) || !c.FailedWith(sqlstate.InsufficientPrivilege) {
		return err
	}
	c.RestoresRole = true
	defer func() { c.RestoresRole = false }()
	return s.queryIgnoringErrors(queue)
}

// prepareDescribedStatements prepares, in a separate round trip, the statements that the batch
// describes but that are not yet prepared on the connection. A Parse takes a snapshot and a
// Describe does not, so adding a Parse to the batch would make a later SET TRANSACTION fail. If
// anything is prepared, the internal queries in preQueries run first. It returns the queries that
// have not run.
func (s *session) prepareDescribedStatements(b *request.Batch, preQueries []string) ([]string, error) {
	if s.txn.IsOnServer() || b.Complete && !s.req.Class.Multi {
		return preQueries, nil
	}
	c, connStmts := &s.req.Cycle, &s.held.Conn.Statements
	for i := range c.Unsent() {
		st := &c.Unsent()[i]
		switch {
		case st.Type == wire.Parse: // the client's own Parse takes a snapshot anyway
			return preQueries, nil
		case st.Form == exchange.FormMalformed || st.Type != wire.Describe || st.Stmt == nil || connStmts.Own != nil:
			continue
		case st.Stmt.Unnamed && connStmts.Unnamed == st.Stmt.ID && len(preQueries) == 0, !st.Stmt.Unnamed && s.isPreparedOnConn(st.Stmt, st.Name):
			continue
		}
		err := s.queryBeforeBatch(func() error {
			s.ensureServerWriteBuffer()
			for _, sql := range preQueries {
				s.queueQuery(sql)
			}
			s.ensurePrepared(s.held.Conn, st.Stmt, st.Name)
			return s.sendSyncAndWait()
		})
		if preQueries = nil; err != nil {
			return nil, err
		}
	}
	return preQueries, nil
}
