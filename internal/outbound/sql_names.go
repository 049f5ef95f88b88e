package outbound

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Protocol-level statements are named lsnproxy:N on the servers, so that sessions can share them.
// But PREPARE, EXECUTE, DEALLOCATE and pg_prepared_statements use the client's names. A session
// that uses these is pinned, and its statements are prepared on that connection under the client's
// names. When no statement created by PREPARE remains, all statements on the connection are
// deallocated, and the shared names are used again.
//
// A single DEALLOCATE does not pin the session: the proxy prepares an empty statement under the
// client's name for it to drop. An unknown function may run DEALLOCATE ALL, so the proxy prepares
// an empty marker statement before the call and checks afterwards whether it still exists.

// ClosePlaceholder closes the empty statement that a failed DEALLOCATE has left, if any.
func (q *Queue) ClosePlaceholder() {
	if name := q.Held.Conn.Statements.Placeholder; name != "" {
		q.Request.CloseStatement(name, exchange.Step{})
	}
}

// ParseAllUnderClientNames queues messages that close the shared statements on the
// connection and prepare the session's statements under the client's names. It calls the sync
// callback after each Parse, so that the caller can isolate errors with a Sync. In the middle of a
// pipeline no Sync can be added, so one failed Parse makes the pipeline fail.
func (q *Queue) ParseAllUnderClientNames(sync func()) {
	stmts := q.Request.NamedStatements(q.Statements)
	q.Held.SetPins(q.Held.Pins | route.PinPrepared)
	q.Held.RecheckPins = true
	var closing exchange.Step
	if q.Held.Conn.Statements.Own == nil {
		closing.NameChange = exchange.NamesExposed
	}
	q.Request.CloseStatement(prepared.Scratch.Name, closing)
	if closing.NameChange == exchange.NamesExposed {
		q.ClosePlaceholder()
	}
	for _, id := range q.Held.Conn.Statements.Expose() {
		q.Request.CloseStatement(prepared.NameOf(id), exchange.Step{Stmt: &prepared.Statement{ID: id}})
	}
	for _, name := range q.namesInParseOrder(stmts) {
		if _, onConn := q.Held.Conn.Statements.Own[name]; !onConn {
			q.ParseUnderClientName(q.Held.Conn, name, stmts[name])
			sync()
		}
	}
}

// namesInParseOrder returns the names of stmts, with those of EXECUTE statements last. A server takes
// the result type of an EXECUTE from its target, which must therefore exist.
func (q *Queue) namesInParseOrder(stmts map[string]*prepared.Statement) []string {
	var names, executes []string
	for name, stmt := range stmts {
		if stmt.Classify(q.DB.CatalogOrBuiltin()).Class.Prepared == route.PreparedExecute {
			executes = append(executes, name)
		} else {
			names = append(names, name)
		}
	}
	return append(names, executes...)
}

// ParseUnderClientName queues an internal Parse of stmt under the client's name.
func (q *Queue) ParseUnderClientName(conn *backend.Conn, name string, stmt *prepared.Statement) {
	q.queueParseWithOriginalSettings(name, exchange.Step{Name: name, Stmt: stmt})
	conn.Statements.Own[name] = struct{}{}
}

// AddMessageWithClientName queues one client message for a connection on which statements are
// prepared under the client's own names. The message is forwarded unchanged, and the server
// resolves the name.
func (q *Queue) AddMessageWithClientName(conn *backend.Conn, st *exchange.Step, msg []byte) {
	connStmts := &conn.Statements
	usesStatement := st.Type == wire.Bind || st.Type == wire.Describe && st.TargetType == 'S'
	st.NameChange = exchange.NamesUnchanged // an earlier attempt to run the batch may have set the field
	switch {
	case st.Type == wire.Parse && st.Stmt.Unnamed:
		st.SetsUnnamed, st.UnnamedID = true, st.Stmt.ID
	case st.Type == wire.Parse:
		if st.Form == exchange.FormDuplicateName { // SQL may have deallocated the old statement
			_, body, _ := wire.CString(wire.Body(msg))
			st.Stmt, st.Form = q.Statements.Registry().Acquire(q.Request.StatementSharingKey(), q.Settings.Current.AtParse, body, q.DB.ChangeCount()), exchange.FormNormal
		}
		if _, exists := connStmts.Own[st.Name]; !exists {
			st.NameChange = exchange.NameAdded
		}
		connStmts.Own[st.Name] = struct{}{}
	case st.Type == wire.Close && st.TargetType == 'S':
		st.SetsUnnamed = st.Name == ""
		if _, exists := connStmts.Own[st.Name]; exists {
			st.NameChange = exchange.NameRemoved
		}
		delete(connStmts.Own, st.Name) // do not wait for the response: a Parse of the same name may follow
	case usesStatement && st.Stmt == nil:
		q.CloseOtherSessionsStatement(conn, []byte(st.Name))
	case usesStatement && st.Stmt.Unnamed:
		q.EnsurePrepared(conn, st.Stmt, "")
	case usesStatement:
		if _, ok := connStmts.Own[st.Name]; !ok {
			q.ParseUnderClientName(conn, st.Name, st.Stmt)
		}
		if _, unchecked := connStmts.Unchecked[st.Name]; unchecked && !q.Request.HasPendingParse(st.Name) {
			delete(connStmts.Unchecked, st.Name)
			q.queueResultTypeCheck(st.Name, st.Stmt)
		}
	}
	q.Request.Out = append(q.Request.Out, msg...)
}

// prepareMarkerToDetectDeallocateAll prepares an empty marker statement on conn. If the marker is gone after
// the batch, the batch has run DEALLOCATE ALL. It does nothing if there are no prepared statements
// to lose.
func (q *Queue) prepareMarkerToDetectDeallocateAll(conn *backend.Conn) {
	if _, hasShared := conn.Statements.Oldest(0); conn.Statements.Own == nil && (hasShared || q.Statements.Len() > 0) {
		q.EnsurePrepared(conn, prepared.Marker, "")
		q.MarkerPending = true
	}
}

// ChecksMarkerInTxn reports whether DetectDeallocateAll follows the batch although its transaction stays open. That
// is so only right after a batch that may have run DEALLOCATE ALL. The check is a query, so running it earlier could
// prevent the client from setting the isolation level.
func (q *Queue) ChecksMarkerInTxn() bool {
	return q.MarkerPending && q.Request.MayDeallocate() && !q.Request.Class.Multi
}
