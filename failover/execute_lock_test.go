package failover

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestServerIsDetachedOnlyIfNoLockWouldBlockItsPromotion(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	open := func(sql string) *pgx.Conn {
		conn, err := pgx.Connect(pgtest.Soon(t), n.URL("postgres"))
		pgtest.Must(t, err)
		t.Cleanup(func() { pgops.CloseConn(conn) })
		_, err = conn.Exec(pgtest.Soon(t), sql)
		pgtest.Must(t, err)
		return conn
	}
	var epoch uint64
	for catalog, want := range map[string]bool{"pg_rewrite": true, "pg_operator": false} {
		epoch++
		timeout := "'1s'"
		if want {
			timeout = "0" // the step must end its own wait
		}
		conn, locker := open("SET lock_timeout = "+timeout), open("BEGIN; LOCK "+catalog)
		err := detachFollower(pgtest.Soon(t), conn, epoch)
		var detached bool
		row := locker.QueryRow(pgtest.Soon(t), "SELECT strpos(pg_read_file('postgresql.auto.conf'), $1) > 0", pgops.UnreachableHostForEpoch(epoch))
		pgtest.Must(t, row.Scan(&detached))
		if detached != want || want && err != nil || !want && !servers.IsLockTimeout(err) {
			t.Errorf("%s: detached = %t, error %v", catalog, detached, err)
		}
		pgops.CloseConn(locker)
	}
}

// A login trigger commits with the connection's startup parameters.
func TestActionsCommitWithoutASynchronousStandby(t *testing.T) {
	t.Parallel()
	n := pgtest.Start(t, pgcluster.Options{}).Leader()
	r := New(nil, Options{Nodes: []string{n.Addr()}, User: "postgres"})
	action, err := r.connectVerifyingStartTime(pgtest.Soon(t), n.Addr(), "", 0)
	pgtest.Must(t, err)
	defer pgops.CloseConn(action)
	check, err := r.connect(pgtest.Soon(t), n.Addr(), nil) // it must read the server's level
	pgtest.Must(t, err)
	defer pgops.CloseConn(check)
	for conn, want := range map[*pgx.Conn]string{action: "local", check: "on"} {
		var got string
		pgtest.Must(t, conn.QueryRow(pgtest.Soon(t), "SELECT reset_val FROM pg_settings WHERE name = 'synchronous_commit'").Scan(&got))
		if got != want {
			t.Errorf("synchronous_commit is %s at login, want %s", got, want)
		}
	}
}
