package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// PostgreSQL resolves the object names in a statement when it is parsed. It does not resolve them
// again when a new table shadows one of them, and the proxy cannot know of all DDL. Sessions share
// prepared statements on the servers. So a session uses a statement that is already prepared on a
// connection only if it was prepared there after the session's own Parse. Otherwise the statement
// is closed and prepared again, in the same network write as the message that needs it.

// isPreparedOnConn reports whether stmt was prepared on the session's server connection after the
// client's own Parse, so that this session may use it. The name argument is the client's name for
// the statement.
func (s *session) isPreparedOnConn(stmt *statement, name string) bool {
	onConn, parsedAt := &s.serverConn.Statements, s.parsedAt[name]
	otherConstants := s.mayAnalyzeWithOtherSettings(stmt)
	if at := s.serverConn.Plans.DiscardedAt; at > parsedAt && (otherConstants || s.hasOtherRole(stmt)) {
		parsedAt = at // the server would analyze an older copy again
	}
	return onConn.HasSince(stmt.id, parsedAt) || otherConstants && onConn.HasReservedSince(stmt.id, parsedAt, s.id)
}

// recordParseTime records the time of the client's Parse of a named statement.
func (s *session) recordParseTime(name string, at uint64) {
	if s.parsedAt == nil {
		s.parsedAt = make(map[string]uint64)
	}
	s.parsedAt[name] = at
}

// forceReprepareOfStatements makes the session prepare each of its statements again at the statement's
// next use. PostgreSQL itself parses statements again when the search path changes, including when
// a session's first temporary object adds the temporary schema to the path. The proxy cannot rely
// on that, because a shared connection may have the temporary schema already.
func (s *session) forceReprepareOfStatements() {
	now := backend.Tick()
	for name := range s.statements {
		s.recordParseTime(name, now)
	}
}

// tempCreation describes the last queued message that may create a temporary object.
type tempCreation struct {
	at   uint64 // logical time; 0 before the first message
	stmt *statement
}

// expireIfShadowed is called before st is queued in a batch that creates temporary objects. It makes a Bind
// prepare its statement again, if one of them may have shadowed a name since the statement was prepared.
func (s *session) expireIfShadowed(conn *backend.Conn, st *step, last *tempCreation) {
	if last.at == 0 || st.typ == wire.Query { // an earlier part of the batch may have created one
		*last = tempCreation{at: backend.Tick()}
	}
	if st.typ != wire.Bind || st.stmt == nil {
		return
	}
	if st.stmt != last.stmt {
		conn.Statements.ExpireIfBefore(st.stmt.id, last.at)
	}
	if s.classifyStatement(st.stmt).Temporary {
		*last = tempCreation{at: backend.Tick(), stmt: st.stmt}
	}
}

// statementForNewPath returns the statement that replaces st after a change of search_path. It keeps the
// types of st, as a server does. The caller must release st.
func (s *session) statementForNewPath(st *statement) *statement {
	mark, body, result := "", st.portableBody(), st.resultType.Load()
	if st.isProxyExplain() {
		mark = explainMark
	}
	replacement := s.db.statements.acquire(s.parseContext+mark, s.settings.AtParse, body, s.db.ChangeCount())
	if result != nil && st.analyzed && !storeOnce(&replacement.resultType, *result) {
		s.db.statements.release(replacement)
		replacement = s.db.statements.acquirePrivate(s.privateStatementKey()+mark, s.settings.AtParse, body, s.db.ChangeCount())
		replacement.resultType.Store(result)
	}
	replacement.paramDescription.CompareAndSwap(nil, st.paramDescription.Load())
	return replacement
}

// mayHaveTempObjects reports whether the session may have temporary objects.
func (s *session) mayHaveTempObjects() bool {
	return s.txn.MayHave(txn.TempObjects) || s.pins&route.PinTemporary != 0
}

// mayAffectLaterParsing reports whether a statement of this class may change how later statements of
// the same transaction are parsed, so that the same text means something different than in other
// sessions.
func mayAffectLaterParsing(class *route.Class) bool {
	return class.Local || class.Constants || class.Sets != "" || class.Schema || class.Temporary
}

// queueParse queues a Parse of st.stmt on conn. If the statement is already prepared there, it
// queues a Close first. It also queues a Describe to learn or check the statement's types.
// Other sessions trust the copy without a check of their own.
func (s *session) queueParse(conn *backend.Conn, st step) {
	stmt := st.stmt
	if conn.Statements.Has(stmt.id) {
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, stmt.name)
		s.cycle.trackInternalMessage(step{typ: wire.Close, targetType: 'S', stmt: stmt})
	} else {
		s.evictOldestStatement(conn)
	}
	conn.Statements.Add(stmt.id)
	if st.action != actionConsume {
		s.serverOut = wire.AppendParse(s.serverOut, stmt.name, stmt.body)
		s.cycle.steps = append(s.cycle.steps, st)
		s.queueDescribe(stmt.name, st)
		return
	}
	s.queueParseWithOriginalSettings(stmt.name, st)
}

// handleChangedTypes is called when the client's Parse of a statement that sessions share gives other
// types than the recorded ones. This means that DDL has run without the proxy seeing it. Sessions that
// prepared the statement earlier must not use the new version, and this session gets a new statement.
func (s *session) handleChangedTypes(stmt *statement, name, params, result string) {
	s.serverConn.Statements.Expire(stmt.id)
	s.db.statements.unregister(stmt)
	s.db.RecordDDL()
	if s.statements[name] != stmt {
		return
	}
	own := s.db.statements.acquire(stmt.parseContext, stmt.settings, stmt.body, s.db.ChangeCount())
	s.storeTypes(own, params, result)
	s.rememberStatement(name, own)
	s.recordParseTime(name, s.cycle.parsedAt)
}

// mustWaitForLeaderConn reports whether all connections to the leader belong to other sessions.
func (s *session) mustWaitForLeaderConn() bool {
	leader := s.srv.board.View().Leader
	if leader == topology.NoLeader {
		return true
	}
	request := s.poolRequest()
	return (s.home == nil || s.home.Homeless()) && !s.poolGroup(leader).HasRoom(&request)
}
