package session

import (
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A statement keeps the types of its first Parse (package prepared). The proxy states the parameter types in its own Parse,
// and withholds the rest of the batch from the server until it has compared the result type. It does so
// even if it knows of no DDL, because its Parse may wait for the lock of a migration.

// queueResultTypeCheck follows the proxy's own Parse of stmt, under the given name on the server, with a Describe
// if it needs a check. No later message is sent before the response has arrived.
func (s *session) queueResultTypeCheck(name string, stmt *prepared.Statement) {
	if stmt.NeedsTypeCheck(s.db.ChangeCount()) {
		s.req.CheckResultType(name, stmt)
	}
}

// queueDescribe queues an internal Describe to get a statement's types after the client's Parse. name is the
// statement's name on the server.
func (s *session) queueDescribe(name string, parse exchange.Step) {
	s.req.DescribeStatement(name, exchange.Step{Stmt: parse.Stmt, Name: parse.Name})
}

// recordTypes stores a statement's types when the RowDescription or NoData for its Describe arrives. It
// returns false if st awaits another response.
func (s *session) recordTypes(st *exchange.Step, msg []byte) (done bool) {
	stmt, description := st.Stmt, s.req.ParamDescription
	if stmt.Unnamed && st.Action != exchange.ActionConsume && !stmt.KeepsTypes() {
		return true
	}
	params, result := description[min(wire.HeaderLen, len(description)):], prepared.ResultTypeOf(msg)
	// The result of FETCH or EXECUTE may change, because the server does not fix it at the Parse.
	switch changed := !stmt.StoreTypes(params, result, s.held.Conn.DatabaseOID, s.statements.Len()) && stmt.Analyzed; {
	case changed && st.Purpose == exchange.PurposeCheckResultType:
		s.ensureServerWriteBuffer()
		s.req.FailResultTypeCheck()
		return false
	case changed && !stmt.Unnamed:
		s.handleChangedTypes(stmt, st.Name, params, result)
	case msg[0] == wire.NoData && !stmt.Unnamed:
		stmt.StoreParamDescription(description)
	}
	return true
}
