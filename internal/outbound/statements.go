package outbound

import (
	"bytes"
	"strconv"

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

// IsPrepared reports whether stmt was prepared on the session's server connection after the
// client's own Parse, so that this session may use it. The name argument is the client's name for
// the statement.
func (q *Queue) IsPrepared(stmt *prepared.Statement, name string) bool {
	onConn, parsedAt := &q.Held.Conn.Statements, q.Statements.ParsedAt(name)
	otherConstants := q.mayAnalyzeWithOtherSettings(stmt)
	if at := q.Held.Conn.Plans.DiscardedAt; at > parsedAt && (otherConstants || q.Settings.HasOtherRole(stmt)) {
		parsedAt = at // the server would analyze an older copy again
	}
	return onConn.HasSince(stmt.ID, parsedAt) || otherConstants && onConn.HasReservedSince(stmt.ID, parsedAt, q.Reuse.ID)
}

// EnsurePrepared queues a Parse of stmt unless conn already has a usable copy. name is the client's
// name for the statement.
func (q *Queue) EnsurePrepared(conn *backend.Conn, stmt *prepared.Statement, name string) {
	switch {
	case stmt.Unnamed && q.Request.UnnamedID(&conn.Statements) != stmt.ID:
		q.Request.Parse(stmt.Name, stmt.ParseBody(conn.DatabaseOID), exchange.Step{Stmt: stmt, SetsUnnamed: true, UnnamedID: stmt.ID})
		q.queueResultTypeCheck("", stmt)
	case !stmt.Unnamed && !q.IsPrepared(stmt, name):
		q.queueParse(conn, exchange.Step{Type: wire.Parse, Action: exchange.ActionConsume, Stmt: stmt})
	}
	if q.mayAnalyzeWithOtherSettings(stmt) {
		conn.Statements.Reserve(stmt.ID, q.Reuse.ID)
	}
}

// evictOldestStatement closes conn's oldest prepared statement if conn has reached its statement
// limit.
func (q *Queue) evictOldestStatement(conn *backend.Conn) {
	id, ok := conn.Statements.Oldest(q.Session.MaxStatements() - 1)
	if !ok {
		return
	}
	conn.Statements.Remove(id)
	q.Request.CloseStatement(prepared.NameOf(id), exchange.Step{Stmt: &prepared.Statement{ID: id}})
}

// queueParse queues a Parse of st.stmt on conn. If the statement is already prepared there, it
// queues a Close first. It also queues a Describe to learn or check the statement's types.
// Other sessions trust the copy without a check of their own.
func (q *Queue) queueParse(conn *backend.Conn, st exchange.Step) {
	stmt := st.Stmt
	if conn.Statements.Has(stmt.ID) {
		q.Request.CloseStatement(stmt.Name, exchange.Step{Stmt: stmt})
	} else {
		q.evictOldestStatement(conn)
	}
	conn.Statements.Add(stmt.ID)
	if st.Action != exchange.ActionConsume {
		q.Request.Out = wire.AppendParse(q.Request.Out, stmt.Name, stmt.Body)
		q.Request.Track(st)
		q.queueDescribe(stmt.Name, st)
		return
	}
	q.queueParseWithOriginalSettings(stmt.Name, st)
}

// queueDuplicateParse handles a Parse, in a failed transaction, of a name that is already in use.
// It makes the server produce the right error. The connection may lack the existing statement,
// which cannot be prepared now, so the new text is parsed twice under a throwaway name. If the text
// is a command that ends the transaction, the second Parse fails as a duplicate; otherwise the
// first one fails.
func (q *Queue) queueDuplicateParse(st *exchange.Step, body []byte) {
	q.Request.ParseAsScratch(body)
	q.Request.Out = wire.AppendParse(q.Request.Out, prepared.Scratch.Name, body)
	st.Stmt = prepared.Scratch
}

// CloseOtherSessionsStatement closes the statement with the given name on conn, in case another session
// left one there, so that this session cannot use it. It does not close the session's own unnamed
// statement if that was too long to store.
func (q *Queue) CloseOtherSessionsStatement(conn *backend.Conn, name []byte) {
	switch {
	case len(name) == 0 && !q.Statements.UnnamedTooLong && !q.Request.HasPendingLongParse() && q.Request.UnnamedID(&conn.Statements) != 0:
		q.Request.CloseStatement("", exchange.Step{SetsUnnamed: true})
	case conn.Statements.Own == nil && bytes.HasPrefix(name, []byte(prepared.Prefix)):
		if id, err := strconv.ParseUint(string(name[len(prepared.Prefix):]), 10, 64); err == nil {
			var closing exchange.Step
			if conn.Statements.Has(id) {
				conn.Statements.Remove(id)
				closing.Stmt = &prepared.Statement{ID: id}
			}
			q.Request.CloseStatement(string(name), closing)
		}
	}
}

// tempCreation describes the last queued message that may create a temporary object.
type tempCreation struct {
	at   uint64 // logical time; 0 before the first message
	stmt *prepared.Statement
}

// expireIfShadowed is called before st is queued in a batch that creates temporary objects. It makes a Bind
// prepare its statement again, if one of them may have shadowed a name since the statement was prepared.
func (q *Queue) expireIfShadowed(conn *backend.Conn, st *exchange.Step, last *tempCreation) {
	if last.at == 0 || st.Type == wire.Query { // an earlier part of the batch may have created one
		*last = tempCreation{at: backend.Tick()}
	}
	if st.Type != wire.Bind || st.Stmt == nil {
		return
	}
	if st.Stmt != last.stmt {
		conn.Statements.ExpireIfBefore(st.Stmt.ID, last.at)
	}
	if q.Request.ClassifyStatement(st.Stmt).Temporary {
		*last = tempCreation{at: backend.Tick(), stmt: st.Stmt}
	}
}

// A statement keeps the types of its first Parse (package prepared). The proxy states the parameter types in its own Parse,
// and withholds the rest of the batch from the server until it has compared the result type. It does so
// even if it knows of no DDL, because its Parse may wait for the lock of a migration.

// queueResultTypeCheck follows the proxy's own Parse of stmt, under the given name on the server, with a Describe
// if it needs a check. No later message is sent before the response has arrived.
func (q *Queue) queueResultTypeCheck(name string, stmt *prepared.Statement) {
	if stmt.NeedsTypeCheck(q.DB.ChangeCount()) {
		q.Request.CheckResultType(name, stmt)
	}
}

// queueDescribe queues an internal Describe to get a statement's types after the client's Parse. name is the
// statement's name on the server.
func (q *Queue) queueDescribe(name string, parse exchange.Step) {
	q.Request.DescribeStatement(name, exchange.Step{Stmt: parse.Stmt, Name: parse.Name})
}
