package session

import (
	"encoding/hex"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// prepareStatementsReferencedInSQL handles a batch whose SQL refers to prepared statements by name, as EXECUTE
// does. It makes those statements available on the connection under the client's names. It must run
// before the batch's messages are translated for the server.
func (s *session) prepareStatementsReferencedInSQL() error {
	if s.req.Class.Prepared == route.PreparedNone || s.txn.ServerStatus() == wire.Failed {
		return nil
	}
	class := s.req.Class // a copy, because internal queries replace s.req.Cycle
	clientNames := s.held.Conn.Statements.Own
	known := s.statements.Named(class.Name) != nil
	switch _, onConn := clientNames[class.Name]; {
	case clientNames == nil:
	case onConn || !known:
		return nil
	case class.Prepared == route.PreparedExecute:
		return s.prepareForSQLExecute(class.Name)
	case class.Prepared != route.PreparedDeallocate:
		return nil
	}
	reserved := strings.HasPrefix(class.Name, prepared.Prefix)
	switch class.Prepared {
	case route.PreparedEnds:
		return nil
	case route.PreparedExecute:
		if !known && !reserved {
			return nil
		}
	case route.PreparedDeallocate:
		if !reserved && !known {
			return nil
		}
		if !s.req.HasExecute {
			return nil
		}
		if !reserved {
			return s.relay.Internally(func() error { return s.prepareEmptyStatement(class.Name) })
		}
	}
	if err := s.useClientStatementNames(); err != nil || class.Prepared != route.PreparedExecute {
		return err
	}
	return s.prepareForSQLExecute(class.Name)
}

// prepareForSQLExecute prepares the statement that an SQL EXECUTE refers to under the client's
// name, if an earlier attempt failed. If the Parse fails again, EXECUTE reports that error, as it
// would on a direct connection, instead of reporting a missing statement.
func (s *session) prepareForSQLExecute(name string) error {
	stmt := s.statements.Named(name)
	if _, onConn := s.held.Conn.Statements.Own[name]; onConn || stmt == nil {
		return nil
	}
	var errResponse []byte
	err := s.relay.Internally(func() error {
		err := s.relay.IgnoringErrors(func() { s.out.ParseUnderClientName(s.held.Conn, name, stmt) })
		errResponse = s.req.ErrorResponse
		return err
	})
	for i := range s.req.Unsent() {
		if st := &s.req.Unsent()[i]; st.Type == wire.Query {
			st.ErrorOverride = errResponse
		}
	}
	return err
}

// prepareEmptyStatement prepares an empty statement under the client's name, for DEALLOCATE to drop.
// Parsing an empty statement cannot fail.
func (s *session) prepareEmptyStatement(name string) error {
	s.out.EnsureBuffer()
	s.out.ClosePlaceholder()
	s.held.Conn.Statements.Placeholder = name
	s.req.Parse(name, []byte{0, 0, 0}, exchange.Step{})
	s.req.Sync()
	return s.relay.Await()
}

// useClientStatementNames replaces the shared statements on the held connection with all of the
// session's statements under the client's names. A statement that can no longer be prepared is
// tried again when it is used.
func (s *session) useClientStatementNames() error {
	return s.relay.Internally(func() error {
		err := s.relay.IgnoringErrors(func() { s.out.ParseAllUnderClientNames(s.req.Sync) })
		for name, stmt := range s.statements.All() {
			// in a transaction, one failed Parse makes the later ones fail
			if _, ok := s.held.Conn.Statements.Own[name]; !ok && err == nil && (s.txn.ServerStatus() == wire.InTx || s.settings.HasOtherRole(stmt)) {
				err = s.prepareUnderEitherRole(stmt, func() { s.out.ParseUnderClientName(s.held.Conn, name, stmt) })
			}
		}
		return err
	})
}

// detectDeallocateAll checks whether the marker statement that was prepared before the batch
// still exists. If not, a function has run DEALLOCATE ALL, and the proxy forgets the prepared
// statements of both the connection and the session. run is the wrapper for the internal query.
func (s *session) detectDeallocateAll(run func(func() error) error) error {
	s.out.MarkerPending = false
	if s.held.Conn.Statements.Own != nil || !s.held.Conn.Statements.Has(prepared.Marker.ID) || s.statements.UnnamedTooLong {
		return nil
	}
	var remaining string
	err := run(func() (err error) {
		remaining, err = s.relay.Value(countSentinelQuery)
		return err
	})
	if err == nil && s.held.Conn != nil && remaining == "0" {
		s.held.Conn.Statements.Clear()
		s.statements.ForgetNamed()
	}
	return err
}

// useSharedStatementNames deallocates the client-named statements on the connection, so that other
// sessions can use it. The session forgets the statements that SQL had already deallocated.
func (s *session) useSharedStatementNames() error {
	var remaining string
	err := s.queryAfterBatch(func() (err error) {
		if remaining, err = s.relay.Value(statementNamesQuery); err == nil {
			_, err = s.relay.Value("DEALLOCATE ALL")
		}
		return err
	})
	if err != nil || s.held.Conn == nil { // the query failed or the connection was lost
		return err
	}
	clientNames := s.held.Conn.Statements.Own
	s.held.Conn.Statements.Clear()
	for name := range strings.FieldsSeq(remaining) {
		b, _ := hex.DecodeString(name)
		delete(clientNames, string(b))
	}
	for name := range clientNames { // the remaining names were deallocated by SQL
		s.statements.Forget(name)
	}
	return nil
}

// countSentinelQuery returns 0 if the sentinel statement has been deallocated.
var countSentinelQuery = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_prepared_statements WHERE name OPERATOR(pg_catalog.=) '" + prepared.Marker.Name + "'"

// statementNamesQuery returns the names of all prepared statements, in hexadecimal.
const statementNamesQuery = "SELECT pg_catalog.string_agg(pg_catalog.encode(pg_catalog.convert_to(name, pg_catalog.pg_client_encoding()), 'hex'), ' ')" +
	" FROM pg_catalog.pg_prepared_statements"
