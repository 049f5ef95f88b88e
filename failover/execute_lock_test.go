package failover

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestUpstreamChangesWhileTheViewsAreLocked(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	connect := func() *pgx.Conn {
		conn, err := pgx.Connect(ctx, n.URL("postgres"))
		pgtest.Must(t, err)
		t.Cleanup(func() { pgops.CloseConn(conn) })
		return conn
	}
	conn := connect()
	_, err := connect().Exec(ctx, "BEGIN; LOCK pg_rewrite")
	pgtest.Must(t, err)
	pgtest.Must(t, editPrimaryConninfo(ctx, conn, func(c pgops.Conninfo) (pgops.Conninfo, error) { return c.WithAddress("127.0.0.1:1") }))
}
