package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/session"
)

// TestDBName checks that a database alias has its own pool and statistics, and that a session keeps
// the alias when it is handed over to a proxy that does not define it.
func TestDBName(t *testing.T) {
	t.Parallel()
	named := func(s *settings) {
		s.session.PolicyOf = func(database, user string) session.Policy {
			if database == "reports" {
				return session.Policy{DBName: "postgres"}
			}
			return session.Policy{}
		}
	}
	p, next := startProxy(t, sharedCluster(t), named), startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	next.awaitFollowers(t, 2)
	connect := func(p *proxy) (*pgx.Conn, error) {
		return pgx.Connect(t.Context(), strings.Replace(p.url(""), "/postgres?", "/reports?", 1))
	}
	conn, err := connect(p)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	mustExec(t, p.connect(t, ""), "create table dbname (i int)", "insert into dbname values (7)")
	is := func(query, want string) {
		t.Helper()
		if got := queryString(t, conn, query); got != want {
			t.Errorf("%s: %q, want %q", query, got, want)
		}
	}
	is("select current_database()", "postgres")
	mustExec(t, conn, "update dbname set i = 8")
	is("select i::text from dbname", "8")

	pools, counted := make(map[string]bool), make(map[string]bool)
	for _, g := range p.pool.Stat() {
		pools[g.Database] = true
	}
	for _, d := range p.server.Traffic() {
		counted[d.Database] = d.Queries > 0
	}
	for _, name := range []string{"postgres", "reports"} {
		if !pools[name] || !counted[name] {
			t.Errorf("%s: a pool %t, counts %t", name, pools[name], counted[name])
		}
	}

	if _, err := connect(next); sqlState(err) != "3D000" {
		t.Errorf("where nothing says so there is such a database: %v", err)
	}
	p.handOver(t, next, nil)
	awaitClients(t, p, next, 0, 2)
	is("select current_database()", "postgres")
	mustExec(t, conn, "drop table dbname")
}
