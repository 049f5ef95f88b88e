package relay

import (
	"errors"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// mustVerifyCommits reports whether the absence of a warning is not enough to show that the
// synchronous standbys have the commits of the running batch.
func (r *Relay) mustVerifyCommits() bool {
	c := &r.Request.Cycle
	return c.MayCommit && (r.Client.Waiter.Cancelled || c.VerifyCommits || r.Request.MaySuppressWarnings) && r.Session.VerifiesCommits()
}

// isSyncWaitWarning reports whether a NoticeResponse says that the server has stopped waiting for
// the synchronous standbys (SyncRepWaitForLSN in replication/syncrep.c).
func isSyncWaitWarning(msg []byte) bool {
	return string(wire.Field(msg, 'R')) == "SyncRepWaitForLSN" && string(wire.Field(msg, 'V')) == "WARNING"
}

// scanServerMessages processes the messages in the server's buffer, and adds those for the client
// to the pending output. It leaves an incomplete message in the buffer, unless the message can be
// streamed.
func (r *Relay) scanServerMessages() error {
	in, c := &r.Held.Conn.In, &r.Request.Cycle
	verify := r.mustVerifyCommits()
	for {
		data := in.Bytes()[r.Client.Out.Scanned:]
		if c.ServerBytesLeft > 0 {
			n := min(c.ServerBytesLeft, len(data))
			r.Client.Out.AppendServerBytes(r.Held.Conn, r.Client.Out.Scanned, r.Client.Out.Scanned+n)
			r.Client.Out.Scanned += n
			c.ServerBytesLeft -= n
			if c.ServerBytesLeft > 0 {
				return nil
			}
			continue
		}
		typ, size, ok, err := wire.Header(data)
		if err != nil {
			return &ConnLostError{Cause: err}
		}
		if !ok {
			return nil
		}
		if err := c.CheckType(typ); err != nil {
			return &ConnLostError{Cause: err}
		}
		if size > len(data) {
			if r.interceptsNextMessage() || !isStreamable(typ) && (size <= sqltext.MaxLen || len(data) < LongMessagePrefix) {
				return nil
			}
			c.ResponseHeld = false
			if !isStreamable(typ) { // an error or notice of several megabytes; the fields that the proxy needs are at its start
				lo := r.Client.Out.Scanned
				r.Client.Out.Scanned += len(data)
				c.ServerBytesLeft = size - len(data)
				if err := r.handleServerMessage(typ, data, lo); err != nil {
					return err
				}
				continue
			}
			c.ServerBytesLeft = size
			continue
		}
		if verify {
			reports, known := r.Request.ReportsCommit(data[:size], data[size:])
			if !known {
				return nil
			}
			if reports {
				if err := r.Session.AwaitStandbys(); err != nil {
					return err
				}
				verify = false // the confirmation covers every message that is already in the buffer
			}
		}
		lo := r.Client.Out.Scanned
		r.Client.Out.Scanned += size
		if err := r.handleServerMessage(typ, data[:size], lo); err != nil {
			return err
		}
	}
}

// isStreamable reports whether a message of this type can be forwarded in pieces, without being
// parsed.
func isStreamable(typ byte) bool { return typ == wire.DataRow || typ == wire.CopyData }

// interceptsNextMessage reports whether the proxy consumes or replaces the server's next message
// instead of forwarding it.
func (r *Relay) interceptsNextMessage() bool {
	st := r.Request.Oldest()
	return st != nil && (st.Action == exchange.ActionConsume || st.Purpose == exchange.PurposeExplain || st.Purpose == exchange.PurposeShowVariable || r.Request.Signal != nil)
}

// handleServerMessage processes one message from the server. offset is the message's position in
// the server's buffer.
func (r *Relay) handleServerMessage(typ byte, msg []byte, offset int) error {
	c := &r.Request.Cycle
	st := c.Oldest()
	forward := st == nil || st.Action != exchange.ActionConsume
	stepDone := st != nil && st.IsEndedBy(typ)
	c.OutputIsDue = c.OutputIsDue || typ == wire.ErrorResponse || typ == wire.CopyInResponse
	switch typ {
	case wire.DataRow, wire.CopyData:
		if st != nil && st.Purpose == exchange.PurposeExplain {
			return nil
		}
		c.ResponseHeld = c.ResponseHeld && !forward
		if st != nil && st.Purpose == exchange.PurposeShowVariable && !r.Request.ServerShowsVariable(st.Name, msg) {
			return r.writeVariableRow(st.Name)
		}
		if !forward && st.Result == exchange.ResultParseSettings {
			r.Settings.RecordAtParse(st.Stmt, string(exchange.FirstColumn(msg)))
		} else if !forward {
			c.StoreRow(st.Result, msg)
		} else if c.Signal != nil {
			c.Signal.ProcessResultRow(msg)
		} else if c.Class.ExportsSnapshot {
			r.Session.RecordExportedSnapshots(msg)
		}
	case wire.ErrorResponse:
		return r.handleErrorResponse(msg, offset)
	case wire.ReadyForQuery:
		return r.handleReadyForQuery(msg, offset)
	case wire.ParameterDescription:
		if st.RecordsTypes() {
			c.ParamDescription = string(msg)
		}
	case wire.RowDescription, wire.NoData:
		if st.RecordsTypes() {
			stepDone = r.recordTypes(st, msg)
		}
	case wire.CommandComplete, wire.EmptyQueryResponse:
		c.StmtCompleted = c.StmtCompleted || forward
		if forward && typ == wire.CommandComplete {
			r.Request.RecordCommandTag(msg)
		}
		if st != nil && st.Purpose == exchange.PurposeEndSyncSettings {
			c.ResponseHeld = c.ResponseHeld && c.Retryable
		}
		if st != nil && st.Purpose == exchange.PurposeExplain {
			r.writeExplainRows()
		}
	case wire.FunctionCallResponse:
		if !forward {
			if err := c.StoreFunctionResult(st.Result, msg); err != nil {
				return &ConnLostError{Cause: err}
			}
		}
	case wire.CopyInResponse:
		if c.ResponseHeld = false; c.BeginCopyIn(&r.Client.In) {
			r.Queue.EnsureBuffer()
			c.AbortCopyIn()
		}
	case wire.ParameterStatus:
		name, value := parseParameterStatus(msg)
		if name == "in_hot_standby" {
			r.Held.RecordStandbyStatus(value)
		}
		// Do not tell the client whether the node is a standby, or repeat values that the client
		// already has.
		if name == "in_hot_standby" || c.SyncInClientTxn && value == r.Settings.Current.Of(strings.ToLower(name)) {
			return nil
		}
		if !forward && !c.ForwardParams { // caused by the proxy's own query, which set a value that the client already knows
			break
		}
		if len(r.Settings.Reported) >= maxReportedParams {
			return &ConnLostError{Cause: errors.New("server reported too many parameters")}
		}
		forward = !r.Settings.DeferIfNeeded(r.Held.Conn, name, forward)
		r.Settings.RecordReport(name, value)
		c.ParamReported = true
	case wire.NoticeResponse:
		switch prepares := st != nil && st.Type == wire.Parse && st.Stmt != nil; {
		case st != nil && !st.SyncsSettings() && r.Session.VerifiesCommits() && isSyncWaitWarning(msg):
			return &ConnLostError{Cause: ErrCommitUnconfirmed}
		case c.Signal != nil && c.Signal.IsMissingProcessWarning(msg):
			forward = false
		case forward && prepares: // stop sharing the statement, so that other sessions that parse it get the notice too
			r.Statements.Registry().Unregister(st.Stmt)
		case !forward: // hide notices from the proxy's own settings queries, and from what it repeats
			forward = !st.SyncsSettings() && st.Purpose != exchange.PurposeReadSettings && !prepares && !c.RepeatsStatement
		}
	case wire.NotificationResponse:
		forward = true
		r.Session.RecordNotification()
	}
	if forward {
		c.OutputIsDue = c.OutputIsDue || typ == wire.NoticeResponse
		r.Client.Out.AppendServerBytes(r.Held.Conn, offset, offset+len(msg))
	}
	if stepDone {
		c.Complete(typ, &r.Held.Conn.Statements)
		r.recordCompletedStep(st)
	}
	return nil
}

// maxReportedParams limits the number of distinct parameters that a server may report. PostgreSQL
// reports about a dozen (GUC_REPORT in utils/misc/guc.c), and extensions add a few.
const maxReportedParams = 200

func parseParameterStatus(msg []byte) (name, value string) {
	n, rest, _ := wire.CString(wire.Body(msg))
	v, _, _ := wire.CString(rest)
	return string(n), string(v)
}

// recordCompletedStep records the effect of a successful message on the session's prepared statements.
func (r *Relay) recordCompletedStep(st *exchange.Step) {
	switch {
	case st.Action == exchange.ActionConsume || st.Form == exchange.FormMalformed || st.Form == exchange.FormDuplicateName:
	case st.Type == wire.Parse:
		r.Request.CompleteParse(st)
		if r.Held.Pins == route.PinNone { // otherwise the statement may use what only this session has
			st.Stmt.RecordAccepted(r.Settings.ParseContext, r.Request.Fingerprint, r.Request.DB.Generation())
		}
	case st.Type == wire.Close && st.TargetType == 'S': // the server received this Close because the connection uses the client's statement names
		r.Statements.Forget(st.Name)
	}
	r.respondItself()
}

// respondItself generates the responses to the messages at the front of the pending queue
// that the proxy handles itself, without the server.
func (r *Relay) respondItself() {
	for st := r.Request.TakeForProxy(); st != nil; st = r.Request.TakeForProxy() {
		typ := byte(wire.ParseComplete)
		switch {
		case st.Type == wire.Describe:
			params := *st.Stmt.ParamDescription()
			r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return append(b, params...) })
			typ = wire.NoData
		case st.Type == wire.Close:
			typ = wire.CloseComplete
			if !st.Applied {
				r.Statements.Forget(st.Name)
			}
			st.Applied = true
		default:
			r.Request.CompleteParse(st)
		}
		r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return wire.AppendEmpty(b, typ) })
	}
}

// handleReadyForQuery marks the pending Query, Sync or FunctionCall as complete and records the
// transaction status.
func (r *Relay) handleReadyForQuery(msg []byte, offset int) error {
	c := &r.Request.Cycle
	st, err := c.ReceiveReady(msg, &r.Held.Conn.Statements)
	if err != nil {
		return &ConnLostError{Cause: err}
	}
	c.SyncInClientTxn = false
	if st.Action == exchange.ActionConsume {
		if st.SyncsSettings() && c.InternalStatus == wire.Idle {
			c.ResponseHeld = c.Retryable
		}
		r.respondItself()
		return nil
	}
	if c.MayGetExtraReady() {
		r.Queue.EnsureBuffer()
		c.MarkEndOfCopy()
	}
	if st.Type == wire.Query && !(st.RejectedAsMalformed && st.Form == exchange.FormMaybeUnreadable) {
		r.Statements.Unnamed, r.Statements.UnnamedTooLong = nil, false // a Query drops the unnamed statement (exec_simple_query in tcop/postgres.c)
	}
	if c.InReadOnlyBlock {
		c.ReadyStatus = wire.Idle // the proxy has queued a COMMIT, after which the session will be idle
	}
	if r.Session.MayForwardReady() {
		r.Client.Out.AppendServerBytes(r.Held.Conn, offset, offset+len(msg))
		c.ReadyForwarded = true
	}
	return nil
}

// recordTypes stores a statement's types when the RowDescription or NoData for its Describe arrives. It
// returns false if st awaits another response.
func (r *Relay) recordTypes(st *exchange.Step, msg []byte) (done bool) {
	stmt, description := st.Stmt, r.Request.ParamDescription
	if stmt.Unnamed && st.Action != exchange.ActionConsume && !stmt.KeepsTypes() {
		return true
	}
	params, result := description[min(wire.HeaderLen, len(description)):], prepared.ResultTypeOf(msg)
	// The result of FETCH or EXECUTE may change, because the server does not fix it at the Parse.
	switch changed := !stmt.StoreTypes(params, result, r.Held.Conn.DatabaseOID, r.Statements.Len()) && stmt.Analyzed; {
	case changed && st.Purpose == exchange.PurposeCheckResultType:
		r.Queue.EnsureBuffer()
		r.Request.FailResultTypeCheck()
		return false
	case changed && !stmt.Unnamed:
		r.handleChangedTypes(stmt, st.Name, params, result)
	case msg[0] == wire.NoData && !stmt.Unnamed:
		stmt.StoreParamDescription(description)
	}
	return true
}

// handleChangedTypes is called when the client's Parse of a statement that sessions share gives other
// types than the recorded ones. This means that DDL has run without the proxy seeing it. Sessions that
// prepared the statement earlier must not use the new version, and this session gets a new statement.
func (r *Relay) handleChangedTypes(stmt *prepared.Statement, name, params, result string) {
	r.Held.Conn.Statements.Expire(stmt.ID)
	r.Statements.Registry().Unregister(stmt)
	r.Request.DB.RecordDDL()
	if r.Statements.Named(name) != stmt {
		return
	}
	own := r.Statements.Registry().Acquire(stmt.ParseContext, stmt.Settings, stmt.Body, r.Request.DB.ChangeCount())
	own.StoreTypes(params, result, r.Held.Conn.DatabaseOID, r.Statements.Len())
	r.Statements.Remember(name, own)
	r.Statements.SetParsedAt(name, r.Request.ParsedAt)
}

// writeExplainRows adds the result rows of an EXPLAIN (LSNPROXY) to the output, before its
// CommandComplete.
func (r *Relay) writeExplainRows() {
	for line := range strings.SplitSeq(r.Session.Variable("route"), "\n") { // values of type text have the same encoding in text and binary format
		r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return wire.AppendDataRow(b, line) })
	}
}

// writeVariableRow adds the row of a SHOW to the output.
func (r *Relay) writeVariableRow(name string) error {
	if name == "token" {
		if err := r.Session.CoverCommits(); err != nil {
			return err
		}
	}
	r.Client.Out.AppendMessage(r.Held.Conn, func(b []byte) []byte { return wire.AppendDataRow(b, r.Session.Variable(name)) })
	return nil
}
