package failover

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// connectWithFallback opens a connection to a node. Where no connection is left it takes the place of a
// standby: those have places of their own (max_wal_senders), and may ask and do whatever
// others may, one statement at a time. A follower that is full can be promoted so. The last
// place is left to the standbys.
func connectWithFallback(ctx context.Context, c *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := pgx.ConnectConfig(ctx, c)
	refused, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || refused.Code != sqlstate.TooManyConnections || c.RuntimeParams["replication"] != "" {
		return conn, err
	}
	as := c.Copy()
	as.RuntimeParams["replication"], as.RuntimeParams["client_encoding"] = "database", "UTF8"
	as.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	conn, failed := pgx.ConnectConfig(ctx, as)
	if failed != nil {
		return nil, err
	}
	left := false
	failed = conn.QueryRow(ctx, "SELECT current_setting('max_wal_senders')::int > count(*) FROM pg_stat_replication").Scan(&left)
	if failed != nil || !left {
		CloseConn(conn)
		return nil, err
	}
	return conn, nil
}

// maxWALSenderUse is how long such a place is kept before an ordinary one is tried again.
const maxWALSenderUse = 10 * time.Second

// heldWALSenderTooLong reports whether a connection, opened at an instant, has had one for so long.
func heldWALSenderTooLong(conn *pgx.Conn, opened time.Time) bool {
	return conn.Config().RuntimeParams["replication"] != "" && time.Since(opened) > maxWALSenderUse
}
