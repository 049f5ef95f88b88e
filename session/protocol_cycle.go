package session

import (
	"bytes"
	"strconv"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// queueUnsentMessages appends the batch's unsent messages to the output for conn, after the internal queries
// in preQueries. It replaces the client's statement names with those used on the server, and adds a
// Parse for each statement that must first be prepared on conn.
func (s *session) queueUnsentMessages(conn *backend.Conn, preQueries []string) {
	c := &s.req.Cycle
	if (s.held.OnLeader || s.txn.IsOnServer()) && s.srv.options().SyncCommits {
		s.req.ScanForSuppressedWarnings()
	}
	needsSentinel := s.req.MayDeallocate() && s.txn.ServerStatus() != wire.Failed && !c.IsSkipping()
	if s.pendingSettings == nil && len(preQueries) == 0 && !c.NeedsClientNames && !needsSentinel && !s.needsReadOnlyGuard() &&
		c.ForwardUnchanged(s.front.In.Bytes(), &conn.Statements) {
		return
	}
	s.rewriteAndQueueMessages(conn, preQueries, needsSentinel)
}

// rewriteAndQueueMessages queues the batch's unsent messages for conn one by one. It is the slow path,
// used if messages must be rewritten or the proxy must insert its own messages before them.
func (s *session) rewriteAndQueueMessages(conn *backend.Conn, preQueries []string, detectDeallocate bool) {
	c := &s.req.Cycle
	var buf [8]exchange.Step
	unsent := c.TakeUnsent(buf[:0])
	if s.pendingSettings != nil {
		s.queuePendingSettings(len(unsent) > 0 && unsent[0].Type == wire.Query)
	}
	for _, sql := range preQueries {
		s.queueQuery(sql)
	}
	if c.NeedsClientNames {
		c.NeedsClientNames = false
		s.queueStatementsUnderClientNames(func() {})
	}
	if detectDeallocate {
		s.prepareMarkerToDetectDeallocateAll(conn)
	}
	if len(unsent) > 0 && s.needsReadOnlyGuard() {
		s.queueReadOnlyGuard(unsent[0].Type)
	}
	var temp tempCreation
	for i := range unsent {
		if c.Class.Temporary && c.Class.Multi {
			s.expireIfShadowed(conn, &unsent[i], &temp)
		}
		s.rewriteAndQueueMessage(conn, unsent[i])
		if unsent[i].FollowsSet {
			s.queueParseSettingsQuery(unsent[i].Stmt)
		}
	}
	c.MarkQueued()
}

// rewriteAndQueueMessage queues one client message for conn. It replaces the client's statement name with
// the name that the statement has on the servers, and prepares the statement first if necessary.
func (s *session) rewriteAndQueueMessage(conn *backend.Conn, st exchange.Step) {
	msg := s.front.In.Bytes()[st.Off : st.Off+st.Size]
	connStmts := &conn.Statements
	switch {
	case st.Form == exchange.FormMalformed:
		s.req.Out = append(s.req.Out, msg...)
	case st.Form == exchange.FormBlocked:
		s.queueFailureForBlockedStatement(&st, msg)
	case connStmts.Own != nil:
		if s.queueMessageWithClientStatementName(conn, &st, msg); st.Type == wire.Parse && !st.Stmt.Unnamed {
			s.req.Track(st)
			s.queueDescribe(st.Name, st)
			return
		}
	case st.Type == wire.Parse && st.Stmt.Unnamed:
		s.req.Out = append(s.req.Out, msg...)
		st.SetsUnnamed, st.UnnamedID = true, st.Stmt.ID
	case st.Type == wire.Parse && st.Form == exchange.FormDuplicateName:
		_, body, _ := wire.CString(wire.Body(msg)) // the server analyzes the text before it checks the name (exec_parse_message)
		if s.txn.ServerStatus() == wire.Failed {
			s.queueDuplicateParse(&st, body)
			break
		}
		s.ensurePrepared(conn, st.Stmt, st.Name)
		s.req.Out = wire.AppendParse(s.req.Out, st.Stmt.Name, body)
	case st.Type == wire.Parse:
		s.queueParse(conn, st)
		return
	case st.Type == wire.Bind && st.Stmt != nil:
		s.ensurePrepared(conn, st.Stmt, st.Name)
		if st.Stmt.Unnamed {
			s.req.Out = append(s.req.Out, msg...)
			break
		}
		portal, rest, _ := wire.CString(wire.Body(msg))
		_, rest, _ = wire.CString(rest)
		s.req.Out = append(wire.AppendBindHead(s.req.Out, portal, st.Stmt.Name, len(rest)), rest...)
	case st.Type == wire.Describe && st.Stmt != nil && s.txn.ServerStatus() == wire.Failed && !s.isPreparedOnConn(st.Stmt, st.Name) && st.Stmt.ParamDescription() != nil:
		// In a failed transaction the server describes a statement that returns no rows
		// (exec_describe_statement_message), but cannot prepare it. So the proxy responds.
		st.Action = exchange.ActionRespond
	case st.Type == wire.Describe && st.Stmt != nil:
		s.ensurePrepared(conn, st.Stmt, st.Name)
		s.req.Out = wire.AppendTarget(s.req.Out, wire.Describe, st.Stmt.Name)
	// A statement that the proxy has not stored exists on the pinned connection under the client's name.
	case st.Type == wire.Close && st.TargetType == 'S' && (st.Stmt != nil || st.Name == "" || (s.held.Pins|s.req.Class.Pin)&route.PinUnread == 0):
		st.Action = exchange.ActionRespond
	case st.Type == wire.Bind || st.Type == wire.Describe && st.TargetType == 'S':
		s.closeOtherSessionsStatement(conn, []byte(st.Name))
		s.req.Out = append(s.req.Out, msg...)
	default:
		s.req.Out = append(s.req.Out, msg...)
	}
	s.req.Track(st)
}

// queueDuplicateParse handles a Parse, in a failed transaction, of a name that is already in use.
// It makes the server produce the right error. The connection may lack the existing statement,
// which cannot be prepared now, so the new text is parsed twice under a throwaway name. If the text
// is a command that ends the transaction, the second Parse fails as a duplicate; otherwise the
// first one fails.
func (s *session) queueDuplicateParse(st *exchange.Step, body []byte) {
	s.req.ParseAsScratch(body)
	s.req.Out = wire.AppendParse(s.req.Out, prepared.Scratch.Name, body)
	st.Stmt = prepared.Scratch
}

// closeOtherSessionsStatement closes the statement with the given name on conn, in case another session
// left one there, so that this session cannot use it. It does not close the session's own unnamed
// statement if that was too long to store.
func (s *session) closeOtherSessionsStatement(conn *backend.Conn, name []byte) {
	switch {
	case len(name) == 0 && !s.statements.UnnamedTooLong && !s.req.HasPendingLongParse() && s.req.UnnamedID(&conn.Statements) != 0:
		s.req.CloseStatement("", exchange.Step{SetsUnnamed: true})
	case conn.Statements.Own == nil && bytes.HasPrefix(name, []byte(prepared.Prefix)):
		if id, err := strconv.ParseUint(string(name[len(prepared.Prefix):]), 10, 64); err == nil {
			var closing exchange.Step
			if conn.Statements.Has(id) {
				conn.Statements.Remove(id)
				closing.Stmt = &prepared.Statement{ID: id}
			}
			s.req.CloseStatement(string(name), closing)
		}
	}
}

// ensurePrepared queues a Parse of stmt unless conn already has a usable copy. name is the client's
// name for the statement.
func (s *session) ensurePrepared(conn *backend.Conn, stmt *prepared.Statement, name string) {
	switch {
	case stmt.Unnamed && s.req.UnnamedID(&conn.Statements) != stmt.ID:
		s.req.Parse(stmt.Name, stmt.ParseBody(conn.DatabaseOID), exchange.Step{Stmt: stmt, SetsUnnamed: true, UnnamedID: stmt.ID})
		s.queueResultTypeCheck("", stmt)
	case !stmt.Unnamed && !s.isPreparedOnConn(stmt, name):
		s.queueParse(conn, exchange.Step{Type: wire.Parse, Action: exchange.ActionConsume, Stmt: stmt})
	}
	if s.mayAnalyzeWithOtherSettings(stmt) {
		conn.Statements.Reserve(stmt.ID, s.id)
	}
}

// evictOldestStatement closes conn's oldest prepared statement if conn has reached its statement
// limit.
func (s *session) evictOldestStatement(conn *backend.Conn) {
	id, ok := conn.Statements.Oldest(s.srv.options().Statements - 1)
	if !ok {
		return
	}
	conn.Statements.Remove(id)
	s.req.CloseStatement(prepared.NameOf(id), exchange.Step{Stmt: &prepared.Statement{ID: id}})
}

// cleanUpAfterBatch resets the per-batch state.
func (s *session) cleanUpAfterBatch() {
	s.settingsDenied = false
	s.releaseReservedConn()
	s.finishSteps()
	clear(s.req.Steps)
	s.req.Reset()
}

// finishSteps adds the batch's messages to the statistics, and releases what they hold.
func (s *session) finishSteps() {
	s.recordQueryStats()
	s.req.ReleaseSteps()
}

// abandonPendingMessages stops waiting for responses.
func (s *session) abandonPendingMessages() {
	if s.held.Conn == nil {
		s.req.Abandon(nil)
	} else {
		s.req.Abandon(&s.held.Conn.Statements)
	}
}
