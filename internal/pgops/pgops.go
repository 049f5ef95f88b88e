// Package pgops holds the PostgreSQL operations that packages failover and rejoin share: editing
// libpq connection strings, and a few helpers for pgx connections.
package pgops

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// SegmentNameLength is the length of the file name of a WAL segment.
const SegmentNameLength = 24

// WaitUntil runs a boolean query every few milliseconds until it returns true, it fails, or ctx
// ends.
func WaitUntil(ctx context.Context, conn *pgx.Conn, sql string, args ...any) error {
	for {
		var yes bool
		if err := conn.QueryRow(ctx, sql, args...).Scan(&yes); err != nil || yes {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(3 * time.Millisecond):
		}
	}
}

// ForceFlush makes the leader write and flush one WAL record, and returns the LSN of its end. That
// LSN is after every commit acknowledged so far, because committing the record flushes all earlier
// WAL.
func ForceFlush(ctx context.Context, conn *pgx.Conn) (end lsn.LSN, err error) {
	err = pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{AccessMode: pgx.ReadWrite}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL synchronous_commit = local"); err != nil {
			return err
		}
		var text string
		if err := tx.QueryRow(ctx, "SELECT pg_logical_emit_message(true, '', '')::text").Scan(&text); err != nil {
			return err
		}
		end, err = lsn.Parse(text)
		return err
	})
	return end, err
}

// FindMissingFlushGrant returns the GRANT without which ForceFlush fails, or "". It also returns "" if the role may not read pg_proc.
func FindMissingFlushGrant(ctx context.Context, conn *pgx.Conn) (grant string, err error) {
	err = conn.QueryRow(ctx, `SELECT COALESCE('GRANT EXECUTE ON FUNCTION ' || min(oid::regprocedure::text) || ' TO ' || quote_ident(current_user), '')
 FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND proname = 'pg_logical_emit_message'
 AND proargtypes[2] = 'text'::regtype AND NOT has_function_privilege(oid, 'EXECUTE')`).Scan(&grant)
	if IsPermissionDenied(err) {
		return "", nil
	}
	return grant, err
}

// IsPermissionDenied reports whether the server has refused a statement for lack of a privilege.
func IsPermissionDenied(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	return ok && refused.Code == sqlstate.InsufficientPrivilege
}

// Checkpoint runs a fast checkpoint on a leader and waits for its end. If the role may not run
// CHECKPOINT, it begins a base backup on the physical replication connection that dial opens. A backup
// starts with a checkpoint, and is abandoned when its first result arrives.
func Checkpoint(ctx context.Context, conn *pgx.Conn, dial func() (*pgx.Conn, error)) error {
	var allowed bool
	var version int
	err := conn.QueryRow(ctx, `SELECT current_setting('is_superuser') = 'on' OR COALESCE(pg_has_role(to_regrole('pg_checkpoint'), 'USAGE'), false),
 current_setting('server_version_num')::int`).Scan(&allowed, &version)
	if err != nil {
		return err
	}
	if allowed {
		_, err = conn.Exec(ctx, "CHECKPOINT")
		return err
	}
	command := "BASE_BACKUP (CHECKPOINT 'fast')"
	if version < 150000 {
		command = "BASE_BACKUP FAST"
	}
	replication, err := dial()
	if err != nil {
		return err
	}
	defer CloseConn(replication)
	if results := replication.PgConn().Exec(ctx, command); !results.NextResult() {
		return results.Close()
	}
	return nil
}

// CloseConn closes conn, waiting at most 100 ms for an unresponsive server.
func CloseConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_ = conn.Close(ctx)
}
