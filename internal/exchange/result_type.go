package exchange

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// resultTypeChangedResponse is PostgreSQL's ErrorResponse for a changed result type. pgjdbc and Rails recognize it by the routine
// name, and prepare the statement again.
var resultTypeChangedResponse = wire.AddField((&wire.Error{Code: sqlstate.FeatureNotSupported, Message: "cached plan must not change result type"}).Append(nil), 'R', "RevalidateCachedQuery")

// CheckResultType queues a Describe of a statement, which has the given name on the server. No later message is sent before its
// response has arrived.
func (x *Exchange) CheckResultType(name string, stmt *prepared.Statement) {
	x.DescribeStatement(name, Step{Stmt: stmt, Name: name, Purpose: PurposeCheckResultType})
	x.Flush()
	x.Steps[len(x.Steps)-1].Off, x.checksResultTypes = x.sentBytes+len(x.Out), true
}

// Sendable returns the part of Out that no such check withholds.
func (x *Exchange) Sendable() []byte {
	if !x.checksResultTypes {
		return x.Out
	}
	for i := x.pending; i < len(x.Steps); i++ {
		if st := &x.Steps[i]; st.Purpose == PurposeCheckResultType {
			return x.Out[:st.Off-x.sentBytes]
		}
	}
	x.checksResultTypes = false
	return x.Out
}

// FailResultTypeCheck fails the oldest step, which is such a check. It puts two messages in front of the withheld ones: a Close
// of a name, and a Describe of it that therefore fails. The step awaits that error. The server then skips the rest of the batch
// and aborts the transaction, as for any error.
func (x *Exchange) FailResultTypeCheck() {
	failing := wire.AppendTarget(wire.AppendTarget(nil, wire.Close, prepared.MissingName), wire.Describe, prepared.MissingName)
	st := x.Oldest()
	x.Out, st.ErrorOverride = slices.Insert(x.Out, st.Off-x.sentBytes, failing...), resultTypeChangedResponse
	for i := x.pending; i < len(x.Steps); i++ { // st, and the checks behind it
		if x.Steps[i].Purpose == PurposeCheckResultType {
			x.Steps[i].Off += len(failing)
		}
	}
}
