package pgtest

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// ExhaustConnections occupies all connection slots of a server that are not reserved for superusers,
// and returns a function that frees them. The server must reserve enough slots for its other connections.
//
// It does not stop at the first refusal, because the backends of closed connections may still be
// counted then, and free their slots later.
func ExhaustConnections(t testing.TB, n *pgcluster.Node) (free func()) {
	t.Helper()
	var all []*pgx.Conn
	free = func() {
		for _, conn := range all {
			Must(t, conn.Close(context.Background()))
		}
	}
	t.Cleanup(free)
	const slotsQuery = "SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int"
	for slots := 1; len(all) < slots; {
		conn, err := pgx.Connect(Soon(t), n.URL("postgres"))
		Must(t, err)
		all = append(all, conn)
		Must(t, conn.QueryRow(Soon(t), slotsQuery).Scan(&slots))
	}
	return free
}
