package connsetup

import (
	"encoding/hex"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// PrepareStatementsReferencedInSQL handles a batch whose SQL refers to prepared statements by name, as EXECUTE
// does. It makes those statements available on the connection under the client's names. It must run
// before the batch's messages are translated for the server.
func PrepareStatementsReferencedInSQL(r *relay.Relay) error {
	if r.Request.Class.Prepared == route.PreparedNone || r.Txn.ServerStatus() == wire.Failed {
		return nil
	}
	class := r.Request.Class // a copy, because internal queries replace r.Request.Cycle
	clientNames := r.Held.Conn.Statements.Own
	known := r.Statements.Named(class.Name) != nil
	switch _, onConn := clientNames[class.Name]; {
	case clientNames == nil:
	case onConn || !known:
		return nil
	case class.Prepared == route.PreparedExecute:
		return prepareForSQLExecute(r, class.Name)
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
		if !r.Request.HasExecute {
			return nil
		}
		if !reserved {
			return r.RunQueries(func() error { return prepareEmptyStatement(r, class.Name) })
		}
	}
	if err := useClientStatementNames(r); err != nil || class.Prepared != route.PreparedExecute {
		return err
	}
	return prepareForSQLExecute(r, class.Name)
}

// prepareForSQLExecute prepares the statement that an SQL EXECUTE refers to under the client's
// name, if an earlier attempt failed. If the Parse fails again, EXECUTE reports that error, as it
// would on a direct connection, instead of reporting a missing statement.
func prepareForSQLExecute(r *relay.Relay, name string) error {
	stmt := r.Statements.Named(name)
	if _, onConn := r.Held.Conn.Statements.Own[name]; onConn || stmt == nil {
		return nil
	}
	var errResponse []byte
	err := r.RunQueries(func() error {
		err := r.QueryIgnoringErrors(func() { r.Queue.ParseUnderClientName(r.Held.Conn, name, stmt) })
		errResponse = r.Request.ErrorResponse
		return err
	})
	for i := range r.Request.Unsent() {
		if st := &r.Request.Unsent()[i]; st.Type == wire.Query {
			st.ErrorOverride = errResponse
		}
	}
	return err
}

// prepareEmptyStatement prepares an empty statement under the client's name, for DEALLOCATE to drop.
// Parsing an empty statement cannot fail.
func prepareEmptyStatement(r *relay.Relay, name string) error {
	r.Queue.EnsureBuffer()
	r.Queue.ClosePlaceholder()
	r.Held.Conn.Statements.Placeholder = name
	r.Request.Parse(name, []byte{0, 0, 0}, exchange.Step{})
	r.Request.Sync()
	return r.AwaitQueries()
}

// useClientStatementNames replaces the shared statements on the held connection with all of the
// session's statements under the client's names. A statement that can no longer be prepared is
// tried again when it is used.
func useClientStatementNames(r *relay.Relay) error {
	return r.RunQueries(func() error {
		err := r.QueryIgnoringErrors(func() { r.Queue.ParseAllUnderClientNames(r.Request.Sync) })
		for name, stmt := range r.Statements.All() {
			// in a transaction, one failed Parse makes the later ones fail
			if _, ok := r.Held.Conn.Statements.Own[name]; !ok && err == nil && (r.Txn.ServerStatus() == wire.InTx || r.Settings.HasOtherRole(stmt)) {
				err = prepareUnderEitherRole(r, stmt, func() { r.Queue.ParseUnderClientName(r.Held.Conn, name, stmt) })
			}
		}
		return err
	})
}

// DetectDeallocateAll checks whether the marker statement that was prepared before the batch
// still exists. If not, a function has run DEALLOCATE ALL, and the proxy forgets the prepared
// statements of both the connection and the session. run is the wrapper for the internal query.
func DetectDeallocateAll(r *relay.Relay, run func(func() error) error) error {
	r.Queue.MarkerPending = false
	if r.Held.Conn.Statements.Own != nil || !r.Held.Conn.Statements.Has(prepared.Marker.ID) || r.Statements.UnnamedTooLong {
		return nil
	}
	var remaining string
	err := run(func() (err error) {
		remaining, err = r.QueryValue(CountMarkerQuery)
		return err
	})
	if err == nil && r.Held.Conn != nil && remaining == "0" {
		r.Held.Conn.Statements.Clear()
		r.Statements.ForgetNamed()
	}
	return err
}

// CountMarkerQuery returns 0 if the sentinel statement has been deallocated.
var CountMarkerQuery = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_prepared_statements WHERE name OPERATOR(pg_catalog.=) '" + prepared.Marker.Name + "'"

// UseSharedStatementNames deallocates the client-named statements on the connection, so that other
// sessions can use it. The session forgets the statements that SQL had already deallocated. run is the wrapper for the
// internal queries.
func UseSharedStatementNames(r *relay.Relay, run func(func() error) error) error {
	var remaining string
	err := run(func() (err error) {
		if remaining, err = r.QueryValue(StatementNamesQuery); err == nil {
			_, err = r.QueryValue("DEALLOCATE ALL")
		}
		return err
	})
	if err != nil || r.Held.Conn == nil { // the query failed or the connection was lost
		return err
	}
	clientNames := r.Held.Conn.Statements.Own
	r.Held.Conn.Statements.Clear()
	for name := range strings.FieldsSeq(remaining) {
		b, _ := hex.DecodeString(name)
		delete(clientNames, string(b))
	}
	for name := range clientNames { // the remaining names were deallocated by SQL
		r.Statements.Forget(name)
	}
	return nil
}

// StatementNamesQuery returns the names of all prepared statements, in hexadecimal.
const StatementNamesQuery = "SELECT pg_catalog.string_agg(pg_catalog.encode(pg_catalog.convert_to(name, pg_catalog.pg_client_encoding()), 'hex'), ' ')" +
	" FROM pg_catalog.pg_prepared_statements"
