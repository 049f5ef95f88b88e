package request

import (
	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Cycle is what the session knows about one run of a batch, around its exchange with the server. The struct is reused for the
// next batch.
type Cycle struct {
	exchange.Exchange

	batchInfo
	settingsSyncState
	retryState
	cycleOutcome
	commitTracking

	ForwardedBytes int             // bytes of a long batch that were forwarded since dropCompletedSteps
	LongQuery      *route.LongText // scans the long Query that is being streamed, if any

	Internal         bool // this exchange with the server contains only the proxy's own messages
	IgnoresCancel    bool // the internal queries follow a completed statement in a transaction
	ForwardParams    bool // forward ParameterStatus messages even from internal queries
	RepeatsStatement bool // the internal query repeats a statement of the client, which has had its notices
	RestoresRole     bool // the proxy's Parse messages run under the role of the client's Parse
	NeedsClientNames bool // the SQL text of the next messages refers to prepared statements by name, as EXECUTE does

	// InReadOnlyBlock is set while the proxy wraps a read on the leader in BEGIN READ ONLY and
	// COMMIT. It does so when the client is in a transaction whose BEGIN the proxy has not sent to
	// any server yet. Without the wrapping, an unexpected write would be committed at once.
	InReadOnlyBlock bool
}

// settingsSyncState describes how the session's settings are being applied to the connection.
type settingsSyncState struct {
	PreviousSettings map[string]string // the connection's settings before the session's settings were applied
	ResetsConn       bool              // the connection is reset before the session's settings are applied
	SyncInClientTxn  bool              // the session's settings are applied in the same transaction as the client's statement
}

// retryState says whether the batch can be retried on another connection, and whether it must be.
type retryState struct {
	ResponseHeld bool // no response has reached the client, so a retry is possible
	// retryable is set if the proxy buffers the response instead of sending it to the client at
	// once, so that the batch can be retried on another connection.
	Retryable     bool
	RetrySQLState string // SQLSTATE of a follower's error that requires a retry
}

// cycleOutcome records what has happened so far in the current exchange with the server.
type cycleOutcome struct {
	StmtCompleted       bool        // a client statement ran to completion
	Failed              bool        // an error was forwarded to the client
	ParamReported       bool        // the server sent a ParameterStatus for the client
	ReadyForwarded      bool        // the ReadyForQuery for the client's batch has already been forwarded to the client
	FatalErr            *wire.Error // the FATAL error that the server sent, if any
	textRejected        bool        // the error of the failed message may mean that the statement is not valid SQL
	FailedAfterSnapshot bool        // see txn.FollowsSnapshot
	SawCommit           bool        // a statement of the client had the command tag COMMIT
	SawRollback         bool        // likewise ROLLBACK, which is also the tag of ROLLBACK TO SAVEPOINT
	sawClose            bool        // likewise CLOSE
	Block               blockState
	Commit              CommitState
}

// FailedWithoutEffect reports whether the batch failed before any of its statements completed. A
// completed statement may leave session state that survives the failure.
func (o *cycleOutcome) FailedWithoutEffect() bool { return o.Failed && !o.StmtCompleted }

// commitTracking is the state for finding the LSN of the batch's commit.
type commitTracking struct {
	MayCommit          bool // the batch may commit, so its commit LSN must be determined once the session is idle
	VerifyCommits      bool // a commit could be cancelled without a warning
	LsnQueued          bool // a function call that fetches the server's LSN is queued after the batch
	SnapshotPrefetched bool // the last queued message calls pg_current_snapshot; the response to the client does not wait for its result
}

// batchInfo is what is known about a batch before it is sent. It is kept across retries.
type batchInfo struct {
	Class             route.Class // combined classification of the batch and of any statements that arrived while it was running
	HasBind           bool        // the batch has a Bind, Query or FunctionCall
	UnexecutedPortals int         // number of Bind messages minus number of Execute messages
	HasExecute        bool        // the batch has an Execute, Query or FunctionCall

	RemovedDatabases []string     // the databases that the batch may drop or rename
	Signal           *cancel.Call // the batch's pg_cancel_backend or pg_terminate_backend call, if the proxy must deliver it; otherwise nil

	ParsedAt uint64            // logical time (backend.Tick) of the last Parse of a named statement
	Blocked  route.Fingerprint // fingerprint of the batch's first statement that an administrator has blocked, if any

	// statements whose effects are unknown until the catalog is reloaded, keyed by SQL text
	Unresolved      map[string]held.Statement
	ResolvingLoad   uint64 // sequence number of the catalog load that is needed to classify the batch's statements, if known
	resolvedNextval bool   // a statement that is not in unresolved may call nextval
}

// Reset clears the state for the next batch, but keeps the capacity of the steps slice.
func (c *Cycle) Reset() {
	*c = Cycle{Exchange: c.Next()}
}

// ResetForRetry prepares to run the same batch on another connection.
func (c *Cycle) ResetForRetry() { *c = Cycle{Exchange: c.Retry(), batchInfo: c.batchInfo} }

// Replace makes next the current cycle, and returns the previous one. The output for the server stays.
func (c *Cycle) Replace(next Cycle) (previous Cycle) {
	previous, next.Out = *c, c.Out
	*c = next
	return previous
}

// ReleaseBuffers frees the memory used to track a batch. It is called when the session goes idle.
func (c *Cycle) ReleaseBuffers(ls *Loop) {
	ls.ReturnSteps(c.Steps)
	c.Steps, c.Unresolved = nil, nil
}

// AllClientResponsesReceived reports whether the server has responded to all messages of the batch, except
// possibly a final snapshot query that the client need not wait for.
func (c *Cycle) AllClientResponsesReceived() bool {
	return !c.HasPending() || c.SnapshotPrefetched && len(c.Pending()) == 1
}

// StepBody returns the body of a client's message, which must still be in the client's input buffer.
func (r *Request) StepBody(st *exchange.Step) []byte {
	return wire.Body(r.Client.In.Bytes()[st.Off : st.Off+st.Size])
}
