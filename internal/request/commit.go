package request

import (
	"bytes"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Most commits leave the session idle, and the proxy then queries their LSN on the same connection.
// Other commits can be detected only from the server's messages: a notification, or the command tag
// of COMMIT AND CHAIN, of "COMMIT; BEGIN" or of a COMMIT before a Flush. These commits are recorded
// before the client receives that message. Their LSN comes from the next health check of the
// leader, because a query in the next transaction would take that transaction's snapshot.

// blockState says whether the command tags of the current request have shown a transaction block to
// begin or to end.
type blockState uint8

const (
	blockUnchanged blockState = iota
	blockBegun
	blockEnded
)

// CommitState tracks whether a command tag of the current request has reported a commit, and
// whether the proxy has recorded that commit.
type CommitState uint8

const (
	NoCommit CommitState = iota
	CommitReported
	CommitRecorded
)

// mayHaveCommitted reports whether a command with this tag may have committed a transaction before
// the next ReadyForQuery. It also returns the state of the transaction block after the command.
func mayHaveCommitted(tag []byte, block blockState, status byte) (bool, blockState) {
	command, _, _ := bytes.Cut(tag, []byte(" "))
	switch string(command) {
	case "SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "COPY", "FETCH", "MOVE", "SET", "RESET", "SHOW", "DEALLOCATE":
		return false, block
	case "BEGIN", "START":
		return false, blockBegun
	case "COMMIT":
		return true, blockEnded
	case "ROLLBACK", "PREPARE":
		return false, blockEnded
	}
	// Outside a block, CALL, DO, VACUUM, CREATE INDEX CONCURRENTLY and others commit by themselves.
	return block == blockEnded || block == blockUnchanged && status == wire.Idle, block
}

// RecordCommandTag notes whether a CommandComplete message, which is about to be forwarded to the
// client, indicates that a transaction has ended or may have committed.
func (r *Request) RecordCommandTag(msg []byte) {
	c := &r.Cycle
	tag, _, _ := wire.CString(wire.Body(msg))
	c.sawClose = c.sawClose || bytes.HasPrefix(tag, []byte("CLOSE"))
	c.SawCommit, c.SawRollback = c.SawCommit || string(tag) == "COMMIT", c.SawRollback || string(tag) == "ROLLBACK"
	if !c.MayCommit {
		return
	}
	var committed bool
	committed, c.Block = mayHaveCommitted(tag, c.Block, r.Txn.ServerStatus())
	if committed {
		c.Commit = CommitReported
	}
}

// EndedTxn reports whether the command tags show that the batch has ended a transaction. The tag ROLLBACK alone
// does not, because it may be that of a rollback to a savepoint.
func (r *Request) EndedTxn() bool {
	c := &r.Cycle
	return c.SawCommit || c.SawRollback && (c.Class.Chain || c.Block == blockBegun)
}

// LeavesSessionIdle reports whether a statement of this class is certain to leave the session outside a
// transaction, with the server ready for an internal query.
func (r *Request) LeavesSessionIdle(class *route.Class) bool {
	if class.CopyIn || class.Multi || class.Chain {
		return false
	}
	if !r.Txn.IsOnServer() {
		return class.Kind == route.Write
	}
	return r.HasBind && r.HasExecute && (class.Kind == route.Commit || class.Kind == route.Rollback)
}

// CommitsAndEndsIdle reports whether a statement of this class commits and leaves the session idle.
// Only then can a FunctionCall for the commit LSN be sent directly after it; during COPY FROM
// STDIN, for example, that call would be an error.
func (r *Request) CommitsAndEndsIdle(class *route.Class) bool {
	return r.LeavesSessionIdle(class) && class.Kind != route.Rollback
}

// WritesNothing reports whether a statement of this class changes no data when it runs outside a
// transaction. That includes FETCH: outside a transaction it can only read a WITH HOLD cursor,
// whose rows are already computed.
func WritesNothing(class *route.Class) bool {
	return sqltext.IsRead(class.Kind) || class.SetsOnly || class.Reason == route.ReasonCursor
}

// minMessagesSetting is the setting that can suppress the server's warnings.
const minMessagesSetting = "client_min_messages"

// RecordCommitRisks records whether the commits of the batch that is about to be sent could be
// cancelled without a warning. It is called only with session.Options.SyncCommits.
func (r *Request) RecordCommitRisks() {
	conn := r.Held.Conn
	if !r.Txn.IsOnServer() {
		r.MaySuppressWarnings = false
	}
	// A cancel request for the previous batch may still be on its way.
	r.VerifyCommits = conn.Cancels > 0 || conn.Hunted ||
		strings.EqualFold(r.Settings.Current.Of(minMessagesSetting), "error") || conn.Others[minMessagesSetting] == "error"
}

// ScanForSuppressedWarnings records whether the unsent messages of the batch may change
// client_min_messages. The proxy does not track a setting's value inside a transaction, so any
// mention of the name counts, even in a parameter. It is called only with session.Options.SyncCommits.
func (r *Request) ScanForSuppressedWarnings() {
	c := &r.Cycle
	mentions := func(text []byte) bool {
		return bytes.Contains(text, []byte(minMessagesSetting)) || bytes.Contains(text, []byte("CLIENT_MIN_MESSAGES"))
	}
	found := strings.Contains(c.Class.Sets, minMessagesSetting) || c.Class.Name == minMessagesSetting
	var scan textScan
	for i := 0; i < len(c.Unsent()) && !found; i++ {
		st := &c.Unsent()[i]
		if found = mentions(r.Client.In.Bytes()[st.Off : st.Off+st.Size]); !found && st.Stmt != nil {
			text, ok := scan.next(st.Stmt)
			found = !ok || mentions(text)
		}
	}
	r.MaySuppressWarnings = r.MaySuppressWarnings || found
}

// ReportsCommit reports whether the server message msg may tell the client that a transaction has
// committed. following holds the bytes received after msg. If known is false, the answer depends on
// a message that has not arrived yet.
func (r *Request) ReportsCommit(msg, following []byte) (reports, known bool) {
	c := &r.Cycle
	st := c.Oldest()
	switch {
	case st == nil || st.Action == exchange.ActionConsume:
		return false, true
	case msg[0] == wire.ReadyForQuery: // a Sync commits the implicit transaction after the last CommandComplete
		return !c.Failed && c.HasBind && bytes.Equal(wire.Body(msg), []byte{wire.Idle}), true
	case msg[0] != wire.CommandComplete:
		return false, true
	}
	tag, _, _ := wire.CString(wire.Body(msg))
	committed, block := mayHaveCommitted(tag, c.Block, r.Txn.ServerStatus())
	if committed || string(tag) == "PREPARE TRANSACTION" {
		return true, true
	}
	if inBlock := block == blockBegun || block == blockUnchanged && r.Txn.IsOnServer(); inBlock || st.Type != wire.Query {
		return false, true
	}
	// Of the statements in a Query, only the last one is committed before its CommandComplete
	// (exec_simple_query in tcop/postgres.c). Asynchronous messages may precede the ReadyForQuery.
	if len(following) == 0 {
		return false, false
	}
	next := following[0]
	return next == wire.ReadyForQuery || exchange.IsAsync(next), true
}
