package exchange

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/wire"
)

// The methods in this file append the proxy's own messages to Out, each together with its step. The step that they are given
// lacks only its Type and Action.

// InternalName is the statement name and portal name of internal queries.
const InternalName = prepared.Prefix + "asking"

// noParameters is the part of a Bind after the names, without parameters and with text results.
var noParameters = make([]byte, 6)

func parseBody(sql string) []byte { return append([]byte(sql), 0, 0, 0) }

func (x *Exchange) trackInternal(typ byte, st Step) {
	st.Type, st.Action, st.SetsUnnamed = typ, ActionConsume, st.SetsUnnamed || typ == wire.Query
	x.Steps = append(x.Steps, st)
}

// Query queues a Query. That drops the client's unnamed portal and statement (exec_simple_query in tcop/postgres.c).
func (x *Exchange) Query(sql string, st Step) {
	x.Out = wire.AppendQuery(x.Out, sql)
	x.trackInternal(wire.Query, st)
}

// Parse queues a Parse.
func (x *Exchange) Parse(name string, body []byte, st Step) {
	x.Out = wire.AppendParse(x.Out, name, body)
	x.trackInternal(wire.Parse, st)
}

// DescribeStatement queues a Describe.
func (x *Exchange) DescribeStatement(name string, st Step) {
	x.Out, st.TargetType = wire.AppendTarget(x.Out, wire.Describe, name), 'S'
	x.trackInternal(wire.Describe, st)
}

// CloseStatement queues a Close of a statement.
func (x *Exchange) CloseStatement(name string, st Step) {
	x.Out, st.TargetType = wire.AppendTarget(x.Out, wire.Close, name), 'S'
	x.trackInternal(wire.Close, st)
}

// ClosePortal queues a Close of a portal.
func (x *Exchange) ClosePortal(name string, st Step) {
	x.Out = wire.AppendClosePortal(x.Out, name)
	x.trackInternal(wire.Close, st)
}

func (x *Exchange) bind(portal, statement string, rest []byte, st Step) {
	x.Out = append(wire.AppendBindHead(x.Out, []byte(portal), statement, len(rest)), rest...)
	x.trackInternal(wire.Bind, st)
}

// Execute queues an Execute for a number of rows, or for all if that is 0.
func (x *Exchange) Execute(portal string, rows int, st Step) {
	x.Out = wire.AppendExecuteRows(x.Out, portal, uint32(rows))
	x.trackInternal(wire.Execute, st)
}

// Sync queues a Sync.
func (x *Exchange) Sync() { x.sync(Step{}) }

func (x *Exchange) sync(st Step) {
	x.Out = wire.AppendEmpty(x.Out, wire.Sync)
	x.trackInternal(wire.Sync, st)
}

// Flush queues a Flush, which has no response.
func (x *Exchange) Flush() { x.Out = wire.AppendEmpty(x.Out, wire.Flush) }

// Call queues a FunctionCall without arguments, after all other messages.
func (x *Exchange) Call(oid uint32, result ResultKind) {
	x.Out = wire.AppendFunctionCall(x.Out, oid)
	x.trackInternal(wire.FunctionCall, Step{Result: result})
	x.MarkQueued()
}

// ExtendedQuery is like Query, but leaves the client's unnamed portal and statement alone.
func (x *Exchange) ExtendedQuery(sql string) {
	x.QueryInPortal(InternalName, parseBody(sql), noParameters)
}

// QueryInPortal queues a query with its Sync. A portal other than InternalName stays open.
func (x *Exchange) QueryInPortal(portal string, parse, bind []byte) {
	st := Step{Purpose: PurposeInternalQuery}
	x.ClosePortal(InternalName, st) // an earlier query that has failed leaves its portal and its statement
	x.runNamed(portal, parse, bind)
	x.sync(st)
}

// Command queues a command without a Sync, so that it shares the transaction of the next message.
func (x *Exchange) Command(sql string) { x.runNamed(InternalName, parseBody(sql), noParameters) }

func (x *Exchange) runNamed(portal string, parse, bind []byte) {
	st := Step{Purpose: PurposeInternalQuery}
	x.CloseStatement(InternalName, st)
	x.Parse(InternalName, parse, st)
	x.bind(portal, InternalName, bind, st)
	x.Execute(portal, 0, st)
	x.ClosePortal(InternalName, st)
	x.CloseStatement(InternalName, st)
}

// UnnamedCommand is like Command, but shorter: it replaces the unnamed statement and portal.
func (x *Exchange) UnnamedCommand(sql string, purpose Purpose) {
	x.Parse("", parseBody(sql), Step{Purpose: purpose, SetsUnnamed: true, UnnamedID: backend.Unknown})
	x.bind("", "", noParameters, Step{Purpose: purpose})
	x.Execute("", 0, Step{Purpose: purpose})
}

// OpenPortal opens the portal InternalName in the middle of a batch. The client gets any error, because the server then skips the
// rest of the batch.
func (x *Exchange) OpenPortal(sql string) {
	x.CloseStatement(InternalName, Step{})
	x.Parse(InternalName, parseBody(sql), Step{})
	x.bind(InternalName, InternalName, noParameters, Step{})
	x.CloseStatement(InternalName, Step{})
}

// ParseAsScratch queues a Parse of a statement that is never executed, under the name of prepared.Scratch.
func (x *Exchange) ParseAsScratch(body []byte) {
	x.CloseStatement(prepared.Scratch.Name, Step{})
	x.Parse(prepared.Scratch.Name, body, Step{})
}
