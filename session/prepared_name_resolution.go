package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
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
func (s *session) isPreparedOnConn(stmt *prepared.Statement, name string) bool {
	onConn, parsedAt := &s.held.Conn.Statements, s.statements.ParsedAt(name)
	otherConstants := s.mayAnalyzeWithOtherSettings(stmt)
	if at := s.held.Conn.Plans.DiscardedAt; at > parsedAt && (otherConstants || s.settings.HasOtherRole(stmt)) {
		parsedAt = at // the server would analyze an older copy again
	}
	return onConn.HasSince(stmt.ID, parsedAt) || otherConstants && onConn.HasReservedSince(stmt.ID, parsedAt, s.id)
}

// tempCreation describes the last queued message that may create a temporary object.
type tempCreation struct {
	at   uint64 // logical time; 0 before the first message
	stmt *prepared.Statement
}

// expireIfShadowed is called before st is queued in a batch that creates temporary objects. It makes a Bind
// prepare its statement again, if one of them may have shadowed a name since the statement was prepared.
func (s *session) expireIfShadowed(conn *backend.Conn, st *exchange.Step, last *tempCreation) {
	if last.at == 0 || st.Type == wire.Query { // an earlier part of the batch may have created one
		*last = tempCreation{at: backend.Tick()}
	}
	if st.Type != wire.Bind || st.Stmt == nil {
		return
	}
	if st.Stmt != last.stmt {
		conn.Statements.ExpireIfBefore(st.Stmt.ID, last.at)
	}
	if s.req.ClassifyStatement(st.Stmt).Temporary {
		*last = tempCreation{at: backend.Tick(), stmt: st.Stmt}
	}
}

// queueParse queues a Parse of st.stmt on conn. If the statement is already prepared there, it
// queues a Close first. It also queues a Describe to learn or check the statement's types.
// Other sessions trust the copy without a check of their own.
func (s *session) queueParse(conn *backend.Conn, st exchange.Step) {
	stmt := st.Stmt
	if conn.Statements.Has(stmt.ID) {
		s.req.CloseStatement(stmt.Name, exchange.Step{Stmt: stmt})
	} else {
		s.evictOldestStatement(conn)
	}
	conn.Statements.Add(stmt.ID)
	if st.Action != exchange.ActionConsume {
		s.req.Out = wire.AppendParse(s.req.Out, stmt.Name, stmt.Body)
		s.req.Track(st)
		s.queueDescribe(stmt.Name, st)
		return
	}
	s.queueParseWithOriginalSettings(stmt.Name, st)
}

// handleChangedTypes is called when the client's Parse of a statement that sessions share gives other
// types than the recorded ones. This means that DDL has run without the proxy seeing it. Sessions that
// prepared the statement earlier must not use the new version, and this session gets a new statement.
func (s *session) handleChangedTypes(stmt *prepared.Statement, name, params, result string) {
	s.held.Conn.Statements.Expire(stmt.ID)
	s.statements.Registry().Unregister(stmt)
	s.db.RecordDDL()
	if s.statements.Named(name) != stmt {
		return
	}
	own := s.statements.Registry().Acquire(stmt.ParseContext, stmt.Settings, stmt.Body, s.db.ChangeCount())
	own.StoreTypes(params, result, s.held.Conn.DatabaseOID, s.statements.Len())
	s.statements.Remember(name, own)
	s.statements.SetParsedAt(name, s.req.ParsedAt)
}
