package session

import (
	"encoding/hex"
	"maps"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Servers know the statements of the protocol as lsnproxy:N, so that sessions can
// share them. SQL has names for statements, too: PREPARE, EXECUTE, DEALLOCATE and
// pg_prepared_statements mean the names that the client has given. A session that
// uses these holds its connection, and has its statements there under its own
// names, for as long as SQL's own statements are there.
//
// When SQL's own statements are gone the connection is wiped, and names are translated again.
// For DEALLOCATE alone an empty statement under the client's name stands in for the shared one.
// A function that is not known yet may run DEALLOCATE ALL: a statement of nothing is prepared in
// front of it, and looked for behind it (checkSentinel).

// prepareNamesUsedInSQL makes sure that the batch finds the statements which it names in
// SQL. It is called before the batch is translated.
func (s *session) prepareNamesUsedInSQL() error {
	if s.cycle.class.Prepared == route.PreparedNone || s.txnStatus == wire.Failed {
		return nil
	}
	class := s.cycle.class // a copy: while the server is asked, the cycle is another
	clientNames := s.serverConn.Statements.Own
	_, known := s.statements[class.Name]
	switch _, onConn := clientNames[class.Name]; {
	case clientNames == nil:
	case onConn || !known:
		return nil
	case class.Prepared == route.PreparedExecute:
		return s.prepareForSQLExecute(class.Name)
	case class.Prepared != route.PreparedDeallocate:
		return nil
	}
	reserved := strings.HasPrefix(class.Name, statementPrefix)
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
		if !s.cycle.hasExecute {
			return nil
		}
		if !reserved {
			return s.queryBeforeBatch(func() error { return s.preparePlaceholder(class.Name) })
		}
	}
	if err := s.switchToClientNames(); err != nil || class.Prepared != route.PreparedExecute {
		return err
	}
	return s.prepareForSQLExecute(class.Name)
}

// prepareForSQLExecute prepares a statement that could not be prepared when the names were exposed,
// and sees to it that EXECUTE, if it still cannot, fails for the reason why: not for want of the
// statement, which a server that has prepared it once only plans anew.
func (s *session) prepareForSQLExecute(name string) error {
	stmt := s.statements[name]
	if _, onConn := s.serverConn.Statements.Own[name]; onConn || stmt == nil {
		return nil
	}
	var errResponse []byte
	err := s.queryBeforeBatch(func() (err error) {
		prepare := func() { s.queueParseWithClientName(s.serverConn, name, stmt) }
		if commands := s.originalSettingsCommands(stmt); len(commands) > 0 {
			err = s.prepareWithSettings(commands, prepare)
		} else {
			err = s.queryIgnoringErrors(prepare)
		}
		errResponse = s.cycle.errorResponse
		return err
	})
	for i := s.cycle.nextUnsent; i < len(s.cycle.steps); i++ {
		if st := &s.cycle.steps[i]; st.typ == wire.Query {
			st.errorOverride = errResponse
		}
	}
	return err
}

// mergeExecutedClasses adds to the class of a statement that executes others, which were
// prepared by the protocol, what those do: they may be any command.
func (s *session) mergeExecutedClasses(c *route.Class) {
	switch c.Prepared {
	case route.PreparedExecute:
		if st := s.lookupStatement([]byte(c.Name)); st != nil {
			s.mergeExecutedClass(c, st)
		}
	case route.PreparedAny:
		for _, st := range s.statements {
			s.mergeExecutedClass(c, st)
		}
	}
}

// mergeExecutedClass adds what a prepared statement does to the class of one that executes it.
func (s *session) mergeExecutedClass(c *route.Class, st *statement) {
	executed := unreadableClass // one that executes others in turn
	if s.syntax == defaultSyntax {
		if k := st.classFor(s.db.CatalogOrBuiltin()).class; k.Prepared != route.PreparedExecute {
			executed = k
		}
	}
	single := !c.Multi && executed.Pin|executed.Frees == route.PinNone && !executed.CopyIn && !executed.Schema && !executed.Drop && executed.Sets == "" && executed.Prepared == route.PreparedNone &&
		executed.Reason != route.ReasonTransaction && executed.Reason != route.ReasonSavepoint
	if *c = c.Running(executed); single { // its success or failure tells all, as of any command
		c.Multi = false
	}
}

// preparePlaceholder prepares something under the client's name, for DEALLOCATE to drop:
// nothing at all, because that cannot fail.
func (s *session) preparePlaceholder(name string) error {
	s.ensureServerOut()
	s.serverOut = wire.AppendParse(s.serverOut, name, []byte{0, 0, 0})
	s.cycle.addInternalStep(step{typ: wire.Parse})
	s.queueSync()
	return s.awaitInternalResponses()
}

// switchToClientNames prepares all statements of the session on the held connection anew,
// under the names that the client has given them, in the place of those that
// sessions share. One that cannot be prepared any more is tried again when it is
// used.
func (s *session) switchToClientNames() error {
	return s.queryBeforeBatch(func() error {
		err := s.queryIgnoringErrors(func() { s.queueClientNames(s.queueSync) })
		for name, stmt := range s.statements {
			if _, ok := s.serverConn.Statements.Own[name]; ok || err != nil {
				continue
			}
			switch prepare, commands := func() { s.queueParseWithClientName(s.serverConn, name, stmt) }, s.originalSettingsCommands(stmt); {
			case len(commands) > 0:
				err = s.prepareWithSettings(commands, prepare)
			case s.txnStatus == wire.InTx: // one that fails makes the others behind it fail
				err = s.queryIgnoringErrors(prepare)
			}
		}
		return err
	})
}

// queryIgnoringErrors asks what may fail without harm to the client's transaction.
func (s *session) queryIgnoringErrors(queue func()) error {
	s.ensureServerOut()
	if s.txnStatus == wire.InTx {
		s.queueQuery("SAVEPOINT lsnproxy_names")
	}
	queue()
	s.queueSync()
	if err := s.awaitInternalResponses(); err != nil || s.txnStatus != wire.InTx {
		return err
	}
	if s.cycle.internalStatus == wire.Failed {
		if _, err := s.queryValue("ROLLBACK TO SAVEPOINT lsnproxy_names"); err != nil {
			return err
		}
	}
	_, err := s.queryValue("RELEASE SAVEPOINT lsnproxy_names")
	return err
}

// queueClientNames closes what is prepared for all and prepares what the session has,
// calling sync after each. In the middle of a pipeline, where there is no sync, a
// statement that cannot be prepared any more fails it.
func (s *session) queueClientNames(sync func()) {
	stmts := s.statementsWithPending()
	s.setPins(s.pins | route.PinPrepared)
	s.recheckPins = true
	s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, scratchStatement.name)
	closing := step{typ: wire.Close, targetType: 'S'}
	if s.serverConn.Statements.Own == nil {
		closing.nameChange = namesExposed
	}
	s.cycle.addInternalStep(closing)
	for _, id := range s.serverConn.Statements.Expose() {
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, statementName(id))
		s.cycle.addInternalStep(step{typ: wire.Close, targetType: 'S', stmt: &statement{id: id}})
	}
	for name, stmt := range stmts {
		if _, onConn := s.serverConn.Statements.Own[name]; !onConn && !(s.cycle.internal && len(s.originalSettingsCommands(stmt)) > 0) { // that has its turn behind the others
			s.queueParseWithClientName(s.serverConn, name, stmt)
			sync()
		}
	}
}

// statementsWithPending is what the session has prepared, those statements included whose answers are due.
func (s *session) statementsWithPending() map[string]*statement {
	pending := s.cycle.steps[s.cycle.nextPending:]
	if len(pending) == 0 {
		return s.statements
	}
	all := maps.Clone(s.statements)
	if all == nil {
		all = make(map[string]*statement)
	}
	for i := range pending {
		switch st := &pending[i]; {
		case st.action == actionConsume || st.form == formMalformed || st.form == formDuplicateName || st.form == formLongParse || st.name == "":
		case st.typ == wire.Parse:
			all[st.name] = st.stmt
		case st.typ == wire.Close && st.targetType == 'S':
			delete(all, st.name)
		}
	}
	return all
}

// queueParseWithClientName prepares a statement under the client's name.
func (s *session) queueParseWithClientName(conn *backend.Conn, name string, stmt *statement) {
	s.serverOut = wire.AppendParse(s.serverOut, name, stmt.body)
	s.cycle.addInternalStep(step{typ: wire.Parse, name: name, stmt: stmt})
	conn.Statements.Own[name] = struct{}{}
}

// translateWithClientNames is translate on a connection where statements have the client's own
// names: the server decides what a name stands for.
func (s *session) translateWithClientNames(conn *backend.Conn, st *step, msg []byte) {
	connStmts := &conn.Statements
	usesStatement := st.typ == wire.Bind || st.typ == wire.Describe && st.targetType == 'S'
	st.nameChange = namesUnchanged // an earlier attempt may have set it
	switch {
	case st.typ == wire.Parse && st.stmt.unnamed:
		st.setsUnnamed, st.unnamedID = true, st.stmt.id
	case st.typ == wire.Parse:
		if st.form == formDuplicateName { // it may have been deallocated
			_, body, _ := wire.CString(wire.Body(msg))
			st.stmt, st.form = s.db.statements.acquire(s.currentParseContext(), s.settings, body, s.db.ChangeCount()), formNormal
		}
		if _, exists := connStmts.Own[st.name]; !exists {
			st.nameChange = nameAdded
		}
		connStmts.Own[st.name] = struct{}{}
	case st.typ == wire.Close && st.targetType == 'S':
		st.setsUnnamed = st.name == ""
		if _, exists := connStmts.Own[st.name]; exists {
			st.nameChange = nameRemoved
		}
		delete(connStmts.Own, st.name) // here, and not when it is answered: a Parse of the name may follow
	case usesStatement && st.stmt == nil:
		s.closeForeignStatement(conn, []byte(st.name))
	case usesStatement && st.stmt.unnamed:
		s.ensurePrepared(conn, st.stmt, "")
	case usesStatement:
		if _, ok := connStmts.Own[st.name]; !ok {
			s.queueParseWithClientName(conn, st.name, st.stmt)
		}
	}
	s.serverOut = append(s.serverOut, msg...)
}

// sentinelStatement is a statement of nothing at all, which cannot fail. Where it is gone, DEALLOCATE
// ALL was run.
var sentinelStatement = &statement{id: 1, name: statementName(1), body: []byte{0, 0, 0}}

// batchMayDeallocate reports whether the batch runs code that may deallocate statements without the
// class showing it.
func (s *session) batchMayDeallocate() bool { return s.batchHasUnresolved() || s.cycle.class.Dynamic }

// prepareSentinel sees to it that the connection has the witness, in front of a function that is
// not known and may deallocate what there is.
func (s *session) prepareSentinel(conn *backend.Conn) {
	if _, hasShared := conn.Statements.Oldest(0); conn.Statements.Own == nil && (hasShared || len(s.statements) > 0) {
		s.ensurePrepared(conn, sentinelStatement, "")
		s.sentinelPending = true
	}
}

// checkSentinel forgets all statements, those that sessions share on the connection and the
// session's own, if a function has deallocated them.
func (s *session) checkSentinel() error {
	s.sentinelPending = false
	if s.serverConn.Statements.Own != nil || !s.serverConn.Statements.Has(sentinelStatement.id) || s.unnamedTooLong {
		return nil
	}
	var remaining string
	err := s.queryAfterBatch(func() (err error) {
		remaining, err = s.queryValue("SELECT pg_catalog.count(*) FROM pg_catalog.pg_prepared_statements WHERE name OPERATOR(pg_catalog.=) '" + sentinelStatement.name + "'")
		return err
	})
	if err == nil && s.serverConn != nil && remaining == "0" {
		s.serverConn.Statements.Clear()
		s.forgetNamedStatements()
	}
	return err
}

// switchToSharedNames makes the connection one that others can use. The session forgets the
// statements that SQL has deallocated.
func (s *session) switchToSharedNames() error {
	const names = "SELECT pg_catalog.string_agg(pg_catalog.encode(pg_catalog.convert_to(name, pg_catalog.pg_client_encoding()), 'hex'), ' ')" +
		" FROM pg_catalog.pg_prepared_statements"
	var remaining string
	err := s.queryAfterBatch(func() (err error) {
		if remaining, err = s.queryValue(names); err == nil {
			_, err = s.queryValue("DEALLOCATE ALL")
		}
		return err
	})
	if err != nil || s.serverConn == nil { // lost
		return err
	}
	clientNames := s.serverConn.Statements.Own
	s.serverConn.Statements.Clear()
	for _, name := range strings.Fields(remaining) {
		b, _ := hex.DecodeString(name)
		delete(clientNames, string(b))
	}
	for name := range clientNames { // not there any more
		s.forgetStatement(name)
	}
	return nil
}
