package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// TestNameHosts checks that application_name includes the client's address, and that clients with
// the same name and host share a connection without a settings sync.
func TestNameHosts(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.session.NameHosts, s.pool.Limits.Size = true, 1 })
	p.awaitFollowers(t, 2)
	const simple = "default_query_exec_mode=simple_protocol&application_name="
	one, same, other, long := p.connect(t, simple+"shop"), p.connect(t, simple+"shop"), p.connect(t, simple+"stock"), p.connect(t, simple+strings.Repeat("x", 80))
	nameless := p.connect(t, "default_query_exec_mode=simple_protocol")
	leader := connectDirect(t, sharedCluster(t).Leader())
	seen := func(conn *pgx.Conn, name string) {
		t.Helper()
		mustExec(t, conn, "select pg_current_xact_id()")
		if queryInt(t, leader, "select count(*) from pg_stat_activity where application_name = '"+name+"'") != 1 {
			t.Errorf("no %q in pg_stat_activity", name)
		}
	}
	aligned := func(with *pgx.Conn) uint64 {
		seen(one, "shop - 127.0.0.1")
		before := p.server.Stat().Aligned
		for range 5 {
			mustExec(t, with, "select pg_current_xact_id()")
			mustExec(t, one, "select pg_current_xact_id()")
		}
		return p.server.Stat().Aligned - before
	}
	// A login may briefly leave a second connection in the pool, so these checks are retried.
	eventually(t, "two clients of one name share a connection as it is", func() bool { return aligned(same) == 0 })
	eventually(t, "each of two names has to be set", func() bool { return aligned(other) == 10 })
	seen(other, "stock - 127.0.0.1")
	seen(nameless, "app - 127.0.0.1")
	seen(long, strings.Repeat("x", 51)+" - 127.0.0.1")
}
