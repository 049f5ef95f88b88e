package session

import (
	"encoding/hex"
	"strings"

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

// prepareStatementsReferencedInSQL handles a batch whose SQL refers to prepared statements by name, as EXECUTE
// does. It makes those statements available on the connection under the client's names. It must run
// before the batch's messages are translated for the server.
func (s *session) prepareStatementsReferencedInSQL() error {
	if s.req.Class.Prepared == route.PreparedNone || s.txn.ServerStatus() == wire.Failed {
		return nil
	}
	class := s.req.Class // a copy, because internal queries replace s.req.Cycle
	clientNames := s.held.Conn.Statements.Own
	known := s.statements.Named(class.Name) != nil
	switch _, onConn := clientNames[class.Name]; {
	case clientNames == nil:
	case onConn || !known:
		return nil
	case class.Prepared == route.PreparedExecute:
		return s.prepareForSQLExecute(class.Name)
	case class.Prepared != route.PreparedDeallocate:
		return nil
	}
	reserved := strings.HasPrefix(class.Name, prepared.Prefix)
	switch class.Prepared {
	case route.PreparedEnds:
		return nil
	case route.PreparedExecute:
		if !known && !reserved {
			return nil
		}
	case route.PreparedDeallocate:
		if !reserved && !known {
			return nil
		}
		if !s.req.HasExecute {
			return nil
		}
		if !reserved {
			return s.queryBeforeBatch(func() error { return s.prepareEmptyStatement(class.Name) })
		}
	}
	if err := s.useClientStatementNames(); err != nil || class.Prepared != route.PreparedExecute {
		return err
	}
	return s.prepareForSQLExecute(class.Name)
}

// prepareForSQLExecute prepares the statement that an SQL EXECUTE refers to under the client's
// name, if an earlier attempt failed. If the Parse fails again, EXECUTE reports that error, as it
// would on a direct connection, instead of reporting a missing statement.
func (s *session) prepareForSQLExecute(name string) error {
	stmt := s.statements.Named(name)
	if _, onConn := s.held.Conn.Statements.Own[name]; onConn || stmt == nil {
		return nil
	}
	var errResponse []byte
	err := s.queryBeforeBatch(func() error {
		err := s.queryIgnoringErrors(func() { s.queueParseWithClientName(s.held.Conn, name, stmt) })
		errResponse = s.req.ErrorResponse
		return err
	})
	for i := range s.req.Unsent() {
		if st := &s.req.Unsent()[i]; st.Type == wire.Query {
			st.ErrorOverride = errResponse
		}
	}
	return err
}

// prepareEmptyStatement prepares an empty statement under the client's name, for DEALLOCATE to drop.
// Parsing an empty statement cannot fail.
func (s *session) prepareEmptyStatement(name string) error {
	s.ensureServerWriteBuffer()
	s.queueCloseOfPlaceholder()
	s.held.Conn.Statements.Placeholder = name
	s.req.Parse(name, []byte{0, 0, 0}, exchange.Step{})
	s.req.Sync()
	return s.awaitInternalResponses()
}

// queueCloseOfPlaceholder closes the empty statement that a failed DEALLOCATE has left, if any.
func (s *session) queueCloseOfPlaceholder() {
	if name := s.held.Conn.Statements.Placeholder; name != "" {
		s.req.CloseStatement(name, exchange.Step{})
	}
}

// useClientStatementNames replaces the shared statements on the held connection with all of the
// session's statements under the client's names. A statement that can no longer be prepared is
// tried again when it is used.
func (s *session) useClientStatementNames() error {
	return s.queryBeforeBatch(func() error {
		err := s.queryIgnoringErrors(func() { s.queueStatementsUnderClientNames(s.req.Sync) })
		for name, stmt := range s.statements.All() {
			// in a transaction, one failed Parse makes the later ones fail
			if _, ok := s.held.Conn.Statements.Own[name]; !ok && err == nil && (s.txn.ServerStatus() == wire.InTx || s.settings.HasOtherRole(stmt)) {
				err = s.prepareUnderEitherRole(stmt, func() { s.queueParseWithClientName(s.held.Conn, name, stmt) })
			}
		}
		return err
	})
}

// queryIgnoringErrors calls the queue function to append internal messages, and runs them. In a
// transaction it uses a savepoint, so that an error does not abort the client's transaction.
func (s *session) queryIgnoringErrors(queue func()) error {
	s.ensureServerWriteBuffer()
	if s.txn.ServerStatus() == wire.InTx {
		s.queueQuery("SAVEPOINT lsnproxy_names")
	}
	queue()
	s.req.Sync()
	if err := s.awaitInternalResponses(); err != nil || s.txn.ServerStatus() != wire.InTx {
		return err
	}
	if s.req.InternalStatus == wire.Failed {
		if _, err := s.queryValue("ROLLBACK TO SAVEPOINT lsnproxy_names"); err != nil {
			return err
		}
	}
	_, err := s.queryValue("RELEASE SAVEPOINT lsnproxy_names")
	return err
}

// queueStatementsUnderClientNames queues messages that close the shared statements on the
// connection and prepare the session's statements under the client's names. It calls the sync
// callback after each Parse, so that the caller can isolate errors with a Sync. In the middle of a
// pipeline no Sync can be added, so one failed Parse makes the pipeline fail.
func (s *session) queueStatementsUnderClientNames(sync func()) {
	stmts := s.req.NamedStatements(&s.statements)
	s.held.SetPins(s.held.Pins | route.PinPrepared)
	s.held.RecheckPins = true
	var closing exchange.Step
	if s.held.Conn.Statements.Own == nil {
		closing.NameChange = exchange.NamesExposed
	}
	s.req.CloseStatement(prepared.Scratch.Name, closing)
	if closing.NameChange == exchange.NamesExposed {
		s.queueCloseOfPlaceholder()
	}
	for _, id := range s.held.Conn.Statements.Expose() {
		s.req.CloseStatement(prepared.NameOf(id), exchange.Step{Stmt: &prepared.Statement{ID: id}})
	}
	for _, name := range s.namesInParseOrder(stmts) {
		if _, onConn := s.held.Conn.Statements.Own[name]; !onConn {
			s.queueParseWithClientName(s.held.Conn, name, stmts[name])
			sync()
		}
	}
}

// namesInParseOrder returns the names of stmts, with those of EXECUTE statements last. A server takes
// the result type of an EXECUTE from its target, which must therefore exist.
func (s *session) namesInParseOrder(stmts map[string]*prepared.Statement) []string {
	var names, executes []string
	for name, stmt := range stmts {
		if stmt.Classify(s.db.CatalogOrBuiltin()).Class.Prepared == route.PreparedExecute {
			executes = append(executes, name)
		} else {
			names = append(names, name)
		}
	}
	return append(names, executes...)
}

// queueParseWithClientName queues an internal Parse of stmt under the client's name.
func (s *session) queueParseWithClientName(conn *backend.Conn, name string, stmt *prepared.Statement) {
	s.queueParseWithOriginalSettings(name, exchange.Step{Name: name, Stmt: stmt})
	conn.Statements.Own[name] = struct{}{}
}

// queueMessageWithClientStatementName queues one client message for a connection on which statements are
// prepared under the client's own names. The message is forwarded unchanged, and the server
// resolves the name.
func (s *session) queueMessageWithClientStatementName(conn *backend.Conn, st *exchange.Step, msg []byte) {
	connStmts := &conn.Statements
	usesStatement := st.Type == wire.Bind || st.Type == wire.Describe && st.TargetType == 'S'
	st.NameChange = exchange.NamesUnchanged // an earlier attempt to run the batch may have set the field
	switch {
	case st.Type == wire.Parse && st.Stmt.Unnamed:
		st.SetsUnnamed, st.UnnamedID = true, st.Stmt.ID
	case st.Type == wire.Parse:
		if st.Form == exchange.FormDuplicateName { // SQL may have deallocated the old statement
			_, body, _ := wire.CString(wire.Body(msg))
			st.Stmt, st.Form = s.statements.Registry().Acquire(s.req.StatementSharingKey(), s.settings.Current.AtParse, body, s.db.ChangeCount()), exchange.FormNormal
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
		s.closeOtherSessionsStatement(conn, []byte(st.Name))
	case usesStatement && st.Stmt.Unnamed:
		s.ensurePrepared(conn, st.Stmt, "")
	case usesStatement:
		if _, ok := connStmts.Own[st.Name]; !ok {
			s.queueParseWithClientName(conn, st.Name, st.Stmt)
		}
		if _, unchecked := connStmts.Unchecked[st.Name]; unchecked && !s.req.HasPendingParse(st.Name) {
			delete(connStmts.Unchecked, st.Name)
			s.queueResultTypeCheck(st.Name, st.Stmt)
		}
	}
	s.req.Out = append(s.req.Out, msg...)
}

// prepareMarkerToDetectDeallocateAll prepares an empty marker statement on conn. If the marker is gone after
// the batch, the batch has run DEALLOCATE ALL. It does nothing if there are no prepared statements
// to lose.
func (s *session) prepareMarkerToDetectDeallocateAll(conn *backend.Conn) {
	if _, hasShared := conn.Statements.Oldest(0); conn.Statements.Own == nil && (hasShared || s.statements.Len() > 0) {
		s.ensurePrepared(conn, prepared.Marker, "")
		s.sentinelPending = true
	}
}

// checksMarkerInTxn reports whether detectDeallocateAll follows the batch although its transaction stays open. That
// is so only right after a batch that may have run DEALLOCATE ALL. The check is a query, so running it earlier could
// prevent the client from setting the isolation level.
func (s *session) checksMarkerInTxn() bool {
	return s.sentinelPending && s.req.MayDeallocate() && !s.req.Class.Multi
}

// detectDeallocateAll checks whether the marker statement that was prepared before the batch
// still exists. If not, a function has run DEALLOCATE ALL, and the proxy forgets the prepared
// statements of both the connection and the session. run is the wrapper for the internal query.
func (s *session) detectDeallocateAll(run func(func() error) error) error {
	s.sentinelPending = false
	if s.held.Conn.Statements.Own != nil || !s.held.Conn.Statements.Has(prepared.Marker.ID) || s.statements.UnnamedTooLong {
		return nil
	}
	var remaining string
	err := run(func() (err error) {
		remaining, err = s.queryValue(countSentinelQuery)
		return err
	})
	if err == nil && s.held.Conn != nil && remaining == "0" {
		s.held.Conn.Statements.Clear()
		s.statements.ForgetNamed()
	}
	return err
}

// useSharedStatementNames deallocates the client-named statements on the connection, so that other
// sessions can use it. The session forgets the statements that SQL had already deallocated.
func (s *session) useSharedStatementNames() error {
	var remaining string
	err := s.queryAfterBatch(func() (err error) {
		if remaining, err = s.queryValue(statementNamesQuery); err == nil {
			_, err = s.queryValue("DEALLOCATE ALL")
		}
		return err
	})
	if err != nil || s.held.Conn == nil { // the query failed or the connection was lost
		return err
	}
	clientNames := s.held.Conn.Statements.Own
	s.held.Conn.Statements.Clear()
	for name := range strings.FieldsSeq(remaining) {
		b, _ := hex.DecodeString(name)
		delete(clientNames, string(b))
	}
	for name := range clientNames { // the remaining names were deallocated by SQL
		s.statements.Forget(name)
	}
	return nil
}

// countSentinelQuery returns 0 if the sentinel statement has been deallocated.
var countSentinelQuery = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_prepared_statements WHERE name OPERATOR(pg_catalog.=) '" + prepared.Marker.Name + "'"

// statementNamesQuery returns the names of all prepared statements, in hexadecimal.
const statementNamesQuery = "SELECT pg_catalog.string_agg(pg_catalog.encode(pg_catalog.convert_to(name, pg_catalog.pg_client_encoding()), 'hex'), ' ')" +
	" FROM pg_catalog.pg_prepared_statements"
