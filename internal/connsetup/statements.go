package connsetup

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/wire"
)

// PrepareFirstStatement prepares the batch's first statement in a separate round trip, in two cases. An error
// other than a cancellation or a timeout is ignored, because the batch raises it again.
//
//   - The statement may write, and a setting has changed since the client's Parse. Restoring the setting takes
//     a SELECT. If that ran in the same implicit transaction, a CALL could not COMMIT on PostgreSQL 18.
//   - The session's role has changed. If the current role lacks USAGE on a schema, the original role is tried.
func PrepareFirstStatement(r *relay.Relay) error {
	c := &r.Request.Cycle
	if r.Txn.ServerStatus() == wire.Failed || len(c.Unsent()) == 0 || r.Held.Conn.Statements.Own != nil {
		return nil
	}
	st := &c.Unsent()[0]
	if st.Type != wire.Bind && st.Type != wire.Describe || st.Stmt == nil || !r.Settings.HasChangedSince(st.Stmt, setting.ParserSettings...) {
		return nil
	}
	if !r.Settings.HasOtherRole(st.Stmt) && (r.Txn.IsOnServer() || sqltext.IsRead(c.Class.Kind)) || r.Queue.IsPrepared(st.Stmt, st.Name) {
		return nil
	}
	return r.RunQueries(func() error {
		err := prepareUnderEitherRole(r, st.Stmt, func() { r.Queue.EnsurePrepared(r.Held.Conn, st.Stmt, st.Name) })
		// The batch would wait for the same lock again.
		if err == nil && (c.FailedWith(sqlstate.QueryCanceled) || c.FailedWith(sqlstate.LockNotAvailable)) {
			return wire.DecodeError(c.ErrorResponse)
		}
		return err
	})
}

// prepareUnderEitherRole runs the Parse of stmt that queue appends. If the current role lacks a privilege,
// it tries again under the role of the first Parse. Errors are ignored.
func prepareUnderEitherRole(r *relay.Relay, stmt *prepared.Statement, queue func()) error {
	c := &r.Request.Cycle
	c.ErrorResponse = nil
	err := r.QueryIgnoringErrors(queue)
	if err != nil || !r.Settings.HasOtherRole(stmt) || !c.FailedWith(sqlstate.InsufficientPrivilege) {
		return err
	}
	c.RestoresRole = true
	defer func() { c.RestoresRole = false }()
	return r.QueryIgnoringErrors(queue)
}

// PrepareDescribedStatements prepares, in a separate round trip, the statements that the batch
// describes but that are not yet prepared on the connection. A Parse takes a snapshot and a
// Describe does not, so adding a Parse to the batch would make a later SET TRANSACTION fail. If
// anything is prepared, the internal queries in preQueries run first. It returns the queries that
// have not run.
func PrepareDescribedStatements(r *relay.Relay, b *request.Batch, preQueries []string) ([]string, error) {
	if r.Txn.IsOnServer() || b.Complete && !r.Request.Class.Multi {
		return preQueries, nil
	}
	c, connStmts := &r.Request.Cycle, &r.Held.Conn.Statements
	for i := range c.Unsent() {
		st := &c.Unsent()[i]
		switch {
		case st.Type == wire.Parse: // the client's own Parse takes a snapshot anyway
			return preQueries, nil
		case st.Form == exchange.FormMalformed || st.Type != wire.Describe || st.Stmt == nil || connStmts.Own != nil:
			continue
		case st.Stmt.Unnamed && connStmts.Unnamed == st.Stmt.ID && len(preQueries) == 0, !st.Stmt.Unnamed && r.Queue.IsPrepared(st.Stmt, st.Name):
			continue
		}
		err := r.RunQueries(func() error {
			r.Queue.EnsureBuffer()
			for _, sql := range preQueries {
				r.Queue.AddQuery(sql)
			}
			r.Queue.EnsurePrepared(r.Held.Conn, st.Stmt, st.Name)
			return r.SyncAndAwait()
		})
		if preQueries = nil; err != nil {
			return nil, err
		}
	}
	return preQueries, nil
}
