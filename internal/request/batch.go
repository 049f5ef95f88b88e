package request

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Batch describes one request of a client: a Query, a FunctionCall, or extended-protocol messages
// up to a Sync or Flush.
type Batch struct {
	Size           int                 // length in bytes, at the front of the client's buffer
	Class          route.Class         // combined routing classification of all statements in the batch
	NumStatements  int                 // number of statements whose classifications were merged into the class field
	soleStmt       *prepared.Statement // set if all messages refer to this one prepared statement
	lastStmt       *prepared.Statement // the statement of the last message that has one
	statementBytes int                 // total size of the statements that the proxy may have to prepare for the batch
	needsServer    bool                // the proxy cannot respond without a server
	Complete       bool                // ends with a Query, FunctionCall or Sync
	// MixesProtocols is set if a Query or FunctionCall follows extended-protocol messages without a
	// Sync. After an error in those messages, the server still waits for a Sync.
	MixesProtocols bool
	EndsWithFlush  bool             // the batch ends with a Flush, or was cut off and is handled as if it did
	LeadingBegin   bool             // the batch is a BEGIN that was split off the front of a longer request
	Split          Split            // whether the batch may be split off its request
	NumReads       uint64           // number of reads that the batch executes
	LastKind       route.Kind       // kind of the most recently merged statement
	ShownVariables []string         // names of the lsnproxy.* settings that the batch reads with SHOW
	Hints          []*variable.Hint // routing hints in the statements' comments
	HasUnhinted    bool             // at least one statement has no routing hint
	SetsPolicy     bool             // the batch's routing policy also applies to the rest of its transaction

	Cause          *route.Cause // why the batch's first non-read statement must run on the leader
	NumLeaderReads uint64       // number of queries that only read, but must run on the leader
	hasWrite       bool         // some statement may write; read-only queries that need the leader do not count
	StartsBlocked  bool         // the first statement that the batch executes has been blocked by an administrator
}

// mergeClass merges the classification of one more statement into the batch's classification.
func (b *Batch) mergeClass(c route.Class) {
	b.NumStatements++
	b.soleStmt, b.LastKind = nil, c.Kind
	if c.Kind == route.Own && !slices.Contains(b.ShownVariables, c.Name) {
		b.ShownVariables = append(b.ShownVariables, c.Name)
	}
	sqltext.Merge(&b.Class, &c, b.NumStatements == 1)
}

// addHint records a statement's routing hint (an lsnproxy comment in the SQL) in the batch. The
// argument is nil if the statement has no hint.
func (b *Batch) addHint(h *variable.Hint) {
	switch {
	case h == nil:
		b.HasUnhinted = true
	case !slices.Contains(b.Hints, h):
		b.Hints = append(b.Hints, h)
	}
}

// countLastStatementIfRead increments NumReads if the most recently merged statement is a read. Empty statements,
// which client pools send as health checks, and SHOW of the proxy's variables do not count.
func (b *Batch) countLastStatementIfRead() {
	if b.LastKind == route.Read {
		b.NumReads++
	}
}

// maxBatchStatementBytes limits the statements of one part of a batch. A Bind of a few bytes can make the
// proxy queue a Parse of megabytes.
const maxBatchStatementBytes = 16 << 20

// MustBeCutBefore reports whether the batch must be forwarded before a message of this type is added.
func (b *Batch) MustBeCutBefore(typ byte) bool {
	return b.statementBytes > maxBatchStatementBytes && (typ == wire.Bind || typ == wire.Describe)
}

// AnyRead returns a batch that stands for reads of unknown tables.
func AnyRead() *Batch { return &Batch{Class: route.Class{Kind: route.Read}, NumStatements: 1} }
