// Package pgops holds the PostgreSQL operations that packages failover and rejoin share: editing
// libpq connection strings, and a few helpers for pgx connections.
package pgops

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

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
