package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// PostgreSQL resolves the names in a statement when it is parsed. It does not resolve them again
// when a new table hides one of them, and the proxy cannot know of all DDL. So sessions share a
// statement's name on the servers, but a session uses a connection's copy only if that copy was
// prepared after the session's own Parse. An older copy is closed and prepared again, in the same
// write as the message that needs it.

// isPreparedOnConn reports whether stmt is prepared on the session's server connection, in a copy
// that this session may use. The name argument is the client's name for the statement.
func (s *session) isPreparedOnConn(stmt *statement, name string) bool {
	return s.serverConn.Statements.HasSince(stmt.id, s.parsedAt[name])
}

// recordParse records the time of the client's Parse of a named statement.
func (s *session) recordParse(name string, at uint64) {
	if s.parsedAt == nil {
		s.parsedAt = make(map[string]uint64)
	}
	s.parsedAt[name] = at
}

// expirePreparedCopies makes the session prepare each of its statements again at the statement's
// next use. PostgreSQL itself parses statements again when the search path changes, including when
// a session's first temporary object adds the temporary schema to the path. The proxy cannot rely
// on that, because a shared connection may have the temporary schema already.
func (s *session) expirePreparedCopies() {
	now := backend.Tick()
	for name := range s.statements {
		s.recordParse(name, now)
	}
}

// mayHaveTempObjects reports whether the session may have temporary objects.
func (s *session) mayHaveTempObjects() bool {
	return s.createdTempObjects || s.pins&route.PinTemporary != 0
}

// changesParseContext reports whether a statement of this class may change how later statements of
// the same transaction are parsed, so that the same text means something different than in other
// sessions.
func changesParseContext(class *route.Class) bool {
	return class.Local || class.Sets != "" || class.Schema || class.Temporary
}

// queueParse queues a Parse of st.stmt on conn, after closing an older copy if there is one. It
// also queues a Describe for the result type if the Parse is the client's or replaces a copy.
func (s *session) queueParse(conn *backend.Conn, st step) {
	stmt := st.stmt
	replaces := conn.Statements.Has(stmt.id)
	if replaces {
		s.serverOut = wire.AppendTarget(s.serverOut, wire.Close, stmt.name)
		s.cycle.addInternalStep(step{typ: wire.Close, targetType: 'S', stmt: stmt})
	} else {
		s.evictOldestStatement(conn)
	}
	conn.Statements.Add(stmt.id)
	s.serverOut = wire.AppendParse(s.serverOut, stmt.name, stmt.body)
	s.cycle.steps = append(s.cycle.steps, st)
	if st.action != actionConsume || replaces && !s.cycle.internal {
		s.queueDescribe(stmt, st.name)
	}
}

// splitSharedStatement is called when a shared statement, newly prepared on a connection, has a
// different result type than the recorded one. This means that DDL has run without the proxy seeing
// it. Sessions that already have the statement must not use the new copy, and compare the type at
// their next use (see checkResultTypes). If this session's own Parse created the copy, the session
// gets a new statement with the new type.
func (s *session) splitSharedStatement(stmt *statement, name, result string) {
	s.serverConn.Statements.Expire(stmt.id)
	s.db.statements.unshare(stmt)
	s.db.RecordChange()
	if name == "" || s.statements[name] != stmt {
		return
	}
	own := s.db.statements.acquire(stmt.parseContext, stmt.settings, stmt.body, s.db.ChangeCount())
	own.resultType.CompareAndSwap(nil, &result)
	s.rememberStatement(name, own)
	s.recordParse(name, s.cycle.parsedAt)
}

// isParsedInBatch reports whether the statement of the batch's i'th message is prepared by an
// earlier Parse in the same batch.
func (c *cycle) isParsedInBatch(i int) bool {
	for j := i - 1; j >= c.nextUnsent; j-- {
		if c.steps[j].typ == wire.Parse && c.steps[j].stmt == c.steps[i].stmt && c.steps[j].form != formDuplicateName {
			return true
		}
	}
	return false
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
