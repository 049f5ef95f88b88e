package outbound

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/reuse"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Session is what a Queue asks of its session.
type Session interface {
	IsReadOnly() bool      // the session may use only followers
	VerifiesCommits() bool // see session.Options.SyncCommits
	MaxStatements() int    // of one server connection
}

// Deps are the parts of a session that a Queue works with.
type Deps struct {
	Session    Session
	Request    *request.Request
	Client     *frontend.Conn
	Settings   *clientsettings.State
	Statements *prepared.Set
	Txn        *txn.Txn
	Held       *held.State
	Reuse      *reuse.Guard
	DB         *definitions.Database
	Rejected   *clientsettings.Rejections
}

// Queue appends messages for the held connection to the request's exchange.
type Queue struct {
	Deps
	Pending        *setting.Change // commands that give the connection the session's settings, to be sent before the next batch
	SettingsDenied bool            // a server has denied the session's settings during this batch
	MarkerPending  bool            // a function may have run DEALLOCATE ALL, and the proxy has yet to check whether it did

	buf []byte // backs Exchange.Out, and is to be returned to the event loop
}

// HasBuffer reports whether EnsureBuffer has been called since ReleaseBuffer.
func (q *Queue) HasBuffer() bool { return q.buf != nil }

// EnsureBuffer takes a buffer for output to the server from the event loop, unless the session
// has one.
func (q *Queue) EnsureBuffer() {
	if q.buf == nil {
		q.buf = q.Client.Loop.Borrow()
		q.Request.Out = q.buf[:0]
	}
}

// ReleaseBuffer drops the output for the server and returns its buffer to the event loop.
func (q *Queue) ReleaseBuffer() {
	if q.buf != nil {
		frontend.ReleaseBuffer(q.Client.Loop, q.buf)
	}
	q.Request.Out, q.buf = nil, nil
}

// AddBatch queues the batch for the held connection, with the internal queries that go before and
// after it.
func (q *Queue) AddBatch(b *request.Batch, preQueries []string) {
	c := &q.Request.Cycle
	c.ResponseHeld = c.Retryable || q.Pending != nil
	q.EnsureBuffer()
	if c.InReadOnlyBlock {
		preQueries = append(preQueries, "BEGIN READ ONLY")
	}
	if q.AddUnsent(q.Held.Conn, preQueries); c.InReadOnlyBlock {
		q.Request.Call(InsertLSN, exchange.ResultLSN) // under the read's locks, so that a rewrite of its tables is before the read or after this LSN
		q.Request.Query("COMMIT", exchange.Step{})
		c.MarkQueued()
	}
	if c.EndsWithProxySync {
		q.Request.Sync()
		c.MarkQueued()
	}
	if c.OutputIsDue = b.EndsWithFlush; !b.Complete {
		if b.EndsWithFlush || c.IsFull() {
			q.Request.Flush()
		}
		c.ConsumeBatch(&q.Client.In)
	}
}

// AddUnsent appends the batch's unsent messages to the output for conn, after the internal queries
// in preQueries. It replaces the client's statement names with those used on the server, and adds a
// Parse for each statement that must first be prepared on conn.
func (q *Queue) AddUnsent(conn *backend.Conn, preQueries []string) {
	c := &q.Request.Cycle
	if (q.Held.OnLeader || q.Txn.IsOnServer()) && q.Session.VerifiesCommits() {
		q.Request.ScanForSuppressedWarnings()
	}
	needsSentinel := q.Request.MayDeallocate() && q.Txn.ServerStatus() != wire.Failed && !c.IsSkipping()
	if q.Pending == nil && len(preQueries) == 0 && !c.NeedsClientNames && !needsSentinel && !q.needsReadOnlyGuard() &&
		c.ForwardUnchanged(q.Client.In.Bytes(), &conn.Statements) {
		return
	}
	q.rewriteAndQueueMessages(conn, preQueries, needsSentinel)
}

// ExpectResponses records which responses a batch will get that the caller has queued itself.
func (q *Queue) ExpectResponses() {
	unsent, buf := q.Request.Out, q.buf
	q.Request.Out, q.buf = nil, nil
	q.EnsureBuffer()
	q.AddUnsent(q.Held.Conn, nil)
	q.ReleaseBuffer()
	q.Request.Out, q.buf = unsent, buf
}

// rewriteAndQueueMessages queues the batch's unsent messages for conn one by one. It is the slow path,
// used if messages must be rewritten or the proxy must insert its own messages before them.
func (q *Queue) rewriteAndQueueMessages(conn *backend.Conn, preQueries []string, detectDeallocate bool) {
	c := &q.Request.Cycle
	var buf [8]exchange.Step
	unsent := c.TakeUnsent(buf[:0])
	if q.Pending != nil {
		q.AddPendingSettings(len(unsent) > 0 && unsent[0].Type == wire.Query)
	}
	for _, sql := range preQueries {
		q.AddQuery(sql)
	}
	if c.NeedsClientNames {
		c.NeedsClientNames = false
		q.ParseAllUnderClientNames(func() {})
	}
	if detectDeallocate {
		q.prepareMarkerToDetectDeallocateAll(conn)
	}
	if len(unsent) > 0 && q.needsReadOnlyGuard() {
		q.queueReadOnlyGuard(unsent[0].Type)
	}
	var temp tempCreation
	for i := range unsent {
		if c.Class.Temporary && c.Class.Multi {
			q.expireIfShadowed(conn, &unsent[i], &temp)
		}
		q.rewriteAndQueueMessage(conn, unsent[i])
		if unsent[i].FollowsSet {
			q.queueParseSettingsQuery(unsent[i].Stmt)
		}
	}
	c.MarkQueued()
}

// rewriteAndQueueMessage queues one client message for conn. It replaces the client's statement name with
// the name that the statement has on the servers, and prepares the statement first if necessary.
func (q *Queue) rewriteAndQueueMessage(conn *backend.Conn, st exchange.Step) {
	msg := q.Client.In.Bytes()[st.Off : st.Off+st.Size]
	connStmts := &conn.Statements
	switch {
	case st.Form == exchange.FormMalformed:
		q.Request.Out = append(q.Request.Out, msg...)
	case st.Form == exchange.FormBlocked:
		q.queueFailureForBlockedStatement(&st, msg)
	case connStmts.Own != nil:
		if q.AddMessageWithClientName(conn, &st, msg); st.Type == wire.Parse && !st.Stmt.Unnamed {
			q.Request.Track(st)
			q.queueDescribe(st.Name, st)
			return
		}
	case st.Type == wire.Parse && st.Stmt.Unnamed:
		q.Request.Out = append(q.Request.Out, msg...)
		st.SetsUnnamed, st.UnnamedID = true, st.Stmt.ID
	case st.Type == wire.Parse && st.Form == exchange.FormDuplicateName:
		_, body, _ := wire.CString(wire.Body(msg)) // the server analyzes the text before it checks the name (exec_parse_message)
		if q.Txn.ServerStatus() == wire.Failed {
			q.queueDuplicateParse(&st, body)
			break
		}
		q.EnsurePrepared(conn, st.Stmt, st.Name)
		q.Request.Out = wire.AppendParse(q.Request.Out, st.Stmt.Name, body)
	case st.Type == wire.Parse:
		q.queueParse(conn, st)
		return
	case st.Type == wire.Bind && st.Stmt != nil:
		q.EnsurePrepared(conn, st.Stmt, st.Name)
		if st.Stmt.Unnamed {
			q.Request.Out = append(q.Request.Out, msg...)
			break
		}
		portal, rest, _ := wire.CString(wire.Body(msg))
		_, rest, _ = wire.CString(rest)
		q.Request.Out = append(wire.AppendBindHead(q.Request.Out, portal, st.Stmt.Name, len(rest)), rest...)
	case st.Type == wire.Describe && st.Stmt != nil && q.Txn.ServerStatus() == wire.Failed && !q.IsPrepared(st.Stmt, st.Name) && st.Stmt.ParamDescription() != nil:
		// In a failed transaction the server describes a statement that returns no rows
		// (exec_describe_statement_message), but cannot prepare it. So the proxy responds.
		st.Action = exchange.ActionRespond
	case st.Type == wire.Describe && st.Stmt != nil:
		q.EnsurePrepared(conn, st.Stmt, st.Name)
		q.Request.Out = wire.AppendTarget(q.Request.Out, wire.Describe, st.Stmt.Name)
	// A statement that the proxy has not stored exists on the pinned connection under the client's name.
	case st.Type == wire.Close && st.TargetType == 'S' && (st.Stmt != nil || st.Name == "" || (q.Held.Pins|q.Request.Class.Pin)&route.PinUnread == 0):
		st.Action = exchange.ActionRespond
	case st.Type == wire.Bind || st.Type == wire.Describe && st.TargetType == 'S':
		q.CloseOtherSessionsStatement(conn, []byte(st.Name))
		q.Request.Out = append(q.Request.Out, msg...)
	default:
		q.Request.Out = append(q.Request.Out, msg...)
	}
	q.Request.Track(st)
}

// queueFailureForBlockedStatement replaces a blocked Query or Bind message with a message that is certain to fail
// on the server, and queues the replacement.
func (q *Queue) queueFailureForBlockedStatement(st *exchange.Step, msg []byte) {
	if st.Type == wire.Query {
		q.Request.Out = wire.AppendQuery(q.Request.Out, "statement blocked by lsnproxy") // deliberately invalid SQL, so that the server reports an error
		return
	}
	portal, rest, _ := wire.CString(wire.Body(msg))
	_, rest, _ = wire.CString(rest)
	q.Request.Out = append(wire.AppendBindHead(q.Request.Out, portal, prepared.MissingName, len(rest)), rest...)
}

// needsReadOnlyGuard reports whether a read-only session is about to send a batch that may begin a
// transaction and write. DISCARD ALL must be the first statement of its transaction.
func (q *Queue) needsReadOnlyGuard() bool {
	c := &q.Request.Cycle
	return q.Session.IsReadOnly() && !q.Txn.IsOnServer() && !c.SentToServer && c.Class.Reset != route.ResetDiscardAll &&
		(c.AwaitingSync || !sqltext.IsRead(c.Class.Kind) && (c.Class.Multi || c.Class.Kind == route.Write && !c.Class.SetsOnly))
}

// queueReadOnlyGuard makes the transaction read-only in which the next message of a read-only session
// runs, in case its follower is promoted while the message is on its way. No Sync follows the guard,
// so both share a transaction. It takes no snapshot, so the client can still choose the isolation level.
func (q *Queue) queueReadOnlyGuard(next byte) {
	if next == wire.Query && !q.Request.Class.Multi && q.Held.ServerKeepsImplicitTxn() {
		return // the guard's transaction would stay open, even if its Execute were suspended
	}
	q.Request.Command("SET transaction_read_only = on")
}
