package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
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
	if !s.mayAnalyzeWithOtherSettings(stmt) {
		return onConn.HasSince(stmt.id, parsedAt)
	}
	since := max(parsedAt, s.serverConn.Plans.DiscardedAt) // the server would analyze an older copy again
	return onConn.HasSince(stmt.id, since) || onConn.HasReservedSince(stmt.id, since, s.id)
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

// mayHaveTempObjects reports whether the session may have temporary objects.
func (s *session) mayHaveTempObjects() bool {
	return s.createdTempObjects || s.pins&route.PinTemporary != 0
}

// mayAffectLaterParsing reports whether a statement of this class may change how later statements of
// the same transaction are parsed, so that the same text means something different than in other
// sessions.
func mayAffectLaterParsing(class *route.Class) bool {
	return class.Local || class.Constants || class.Sets != "" || class.Schema || class.Temporary
}

// queueParse queues a Parse of st.stmt on conn. If the statement is already prepared there, it
// queues a Close first. It also queues a Describe to learn the result type, if the Parse came from the
// client or the type may have changed. Other sessions trust the copy without a check of their own.
func (s *session) queueParse(conn *backend.Conn, st step) {
	stmt := st.stmt
	replaces := conn.Statements.Has(stmt.id)
	if replaces {
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, stmt.name)
		s.cycle.trackInternalMessage(step{typ: wire.Close, targetType: 'S', stmt: stmt})
	} else {
		s.evictOldestStatement(conn)
	}
	conn.Statements.Add(stmt.id)
	if st.action != actionConsume {
		s.serverOut = wire.AppendParse(s.serverOut, stmt.name, stmt.body)
		s.cycle.steps = append(s.cycle.steps, st)
		s.queueDescribe(stmt, st.name)
		return
	}
	s.queueParseWithOriginalSettings(stmt.name, st)
	if s.resultTypeMayHaveChanged(stmt) {
		s.queueResultTypeCheck(stmt)
	} else if replaces {
		s.queueDescribe(stmt, "")
	}
}

// handleChangedResultType is called when a statement that sessions share has just been prepared on a
// connection and its result type differs from the recorded one. This means that DDL has run without
// the proxy seeing it. Sessions that prepared the statement earlier must not use the new version,
// and will compare the type at their next use. If this session's client sent the Parse, the session
// gets a new statement with the new type.
func (s *session) handleChangedResultType(stmt *statement, name, result string) {
	s.serverConn.Statements.Expire(stmt.id)
	s.db.statements.unregister(stmt)
	s.db.RecordDDL()
	if name == "" || s.statements[name] != stmt {
		return
	}
	own := s.db.statements.acquire(stmt.parseContext, stmt.settings, stmt.body, s.db.ChangeCount())
	own.resultType.CompareAndSwap(nil, &result)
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
