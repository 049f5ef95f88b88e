package servers

import (
	"context"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// An internal connection is one on which the proxy runs queries of its own. Any role can change its
// own defaults with ALTER ROLE, and the owner of a database those of every role in it. Startup
// parameters take precedence over both, so an internal connection names every setting that could
// change what a query means, how its result is written, or whether it ends.

// Inherit, as the value of a startup parameter of an internal connection, leaves that setting at
// its default. It is for a connection that must read the default.
const Inherit = "\x00inherit"

// AlterSystemIsOff is an SQL condition that is true if the server refuses ALTER SYSTEM to every role.
const AlterSystemIsOff = "COALESCE(current_setting('allow_alter_system', true) = 'off', false)"

var internalSettings = map[string]string{
	"application_name": "lsnproxy",

	// Names and privileges. pg_temp is searched first unless it is listed.
	"search_path":             "pg_catalog, pg_temp",
	"role":                    "none",
	"row_security":            "on",
	"local_preload_libraries": "",

	// Syntax and output. With SQL_ASCII the server converts nothing, so no stored byte can fail.
	"client_encoding":             "SQL_ASCII",
	"standard_conforming_strings": "on",
	"backslash_quote":             "safe_encoding",
	"array_nulls":                 "on",
	"transform_null_equals":       "off",
	"quote_all_identifiers":       "off",
	"bytea_output":                "hex",
	"extra_float_digits":          "1",
	"DateStyle":                   "ISO, MDY",
	"IntervalStyle":               "postgres",
	"TimeZone":                    "UTC",
	"lc_monetary":                 "C",
	"lc_numeric":                  "C",
	"lc_time":                     "C",
	"client_min_messages":         "warning",

	// Transactions. A hot standby refuses serializable ones.
	"default_transaction_isolation":  "read committed",
	"default_transaction_read_only":  "off",
	"default_transaction_deferrable": "off",

	// The proxy has its own timeouts. See also transactionTimeoutSQL.
	"statement_timeout":                   "0",
	"lock_timeout":                        "0",
	"idle_in_transaction_session_timeout": "0",
	"idle_session_timeout":                "0",
	"exit_on_error":                       "off",

	// Compiling or starting workers takes longer than any of the proxy's queries.
	"jit":                             "off",
	"max_parallel_workers_per_gather": "0",
}

// internalParameters returns the startup parameters of an internal connection. The connection's own
// parameters take precedence.
func internalParameters(own map[string]string) map[string]string {
	all := maps.Clone(internalSettings)
	maps.Copy(all, own)
	maps.DeleteFunc(all, func(_, value string) bool { return value == Inherit })
	return all
}

// transactionTimeoutSQL returns the statement that turns off transaction_timeout, or "" if the
// connection needs none. That setting cannot be a startup parameter, because servers before
// PostgreSQL 17 would refuse the login.
func transactionTimeoutSQL(serverVersion string, parameters map[string]string) string {
	rest := strings.TrimLeft(serverVersion, "0123456789")
	major, _ := strconv.Atoi(strings.TrimSuffix(serverVersion, rest))
	if major < 17 || isPhysicalReplication(parameters["replication"]) {
		return ""
	}
	return "SET transaction_timeout = 0"
}

// OpenInternal is like Open, but opens an internal connection.
func OpenInternal(ctx context.Context, address string, login *Login) (*Conn, error) {
	fixed := *login
	fixed.Parameters = internalParameters(login.Parameters)
	c, err := Open(ctx, address, &fixed)
	if err != nil {
		return nil, err
	}
	if sql := transactionTimeoutSQL(c.ServerParams["server_version"], fixed.Parameters); sql != "" {
		if err := c.exec(ctx, sql); err != nil {
			_ = c.Close()
			return nil, err
		}
	}
	return c, nil
}

// exec runs a statement and discards its result. After an error the connection is unusable.
func (c *Conn) exec(ctx context.Context, sql string) error {
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	c.Frontend.Send(&pgproto3.Query{String: sql})
	err := c.Frontend.Flush()
	for ready := false; err == nil && !ready; {
		var msg pgproto3.BackendMessage
		msg, err = c.Frontend.Receive()
		if refused, ok := msg.(*pgproto3.ErrorResponse); ok {
			err = pgconn.ErrorResponseToPgError(refused)
		}
		_, ready = msg.(*pgproto3.ReadyForQuery)
	}
	if !stop() {
		return context.Cause(ctx)
	}
	return err
}

// ConnectInternal opens an internal connection with pgx.
func ConnectInternal(ctx context.Context, config *pgx.ConnConfig) (*pgx.Conn, error) {
	config = config.Copy()
	config.RuntimeParams = internalParameters(config.RuntimeParams)
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	if sql := transactionTimeoutSQL(conn.PgConn().ParameterStatus("server_version"), config.RuntimeParams); sql != "" {
		if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
			_ = conn.Close(ctx)
			return nil, err
		}
	}
	return conn, nil
}
