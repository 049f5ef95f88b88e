package failover

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// connectWithFallback connects to a node. If the node has reached max_connections, it opens a
// replication connection instead. Such connections count against max_wal_senders and can run SQL
// with the simple query protocol, so even a follower with no free connection slot can be promoted.
// The last WAL sender slot is left free for standbys.
func connectWithFallback(ctx context.Context, c *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := servers.ConnectInternal(ctx, c)
	refused, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || refused.Code != sqlstate.TooManyConnections || c.RuntimeParams["replication"] != "" {
		return conn, err
	}
	walSenderConfig := c.Copy()
	// pgx passes arguments in the simple protocol only with UTF8
	walSenderConfig.RuntimeParams["replication"], walSenderConfig.RuntimeParams["client_encoding"] = "database", "UTF8"
	walSenderConfig.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	conn, fallbackErr := servers.ConnectInternal(ctx, walSenderConfig)
	if fallbackErr != nil {
		return nil, err
	}
	hasSpare := false
	fallbackErr = conn.QueryRow(ctx, "SELECT current_setting('max_wal_senders')::int > count(*) FROM pg_stat_replication").Scan(&hasSpare)
	if fallbackErr != nil || !hasSpare {
		pgops.CloseConn(conn)
		return nil, err
	}
	return conn, nil
}

// maxWALSenderUse is how long health checks keep using a replication connection, opened because the
// server was full, before they try an ordinary connection again.
const maxWALSenderUse = 10 * time.Second

// isReplicationConnExpired reports whether conn is a replication connection that has been open for
// longer than maxWALSenderUse.
func isReplicationConnExpired(conn *pgx.Conn, opened time.Time) bool {
	return conn.Config().RuntimeParams["replication"] != "" && time.Since(opened) > maxWALSenderUse
}
