package session_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestDropDatabase: the proxy's idle connections are in nobody's way, and what it
// knew of a database is not taken for true of the next one of that name.
func TestDropDatabase(t *testing.T) {
	t.Parallel()
	p := startProxy(t, lent(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "")
	for _, relation := range []string{"table thing (i int)", "view thing as select nextval('counter') as i"} {
		must(t, admin, "create database dropped")
		inside := p.connect(t, "dbname=dropped")
		must(t, inside, "create sequence counter", "create "+relation)
		for range 20 { // for connections to the followers too
			must(t, inside, "select count(*) from thing")
		}
		if err := inside.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		must(t, admin, "create database copied template dropped", "drop database copied",
			"alter database dropped rename to renamed", `drop database "renamed"`)
	}
}

// TestCreateDatabase: the connections of sessions that are idle or gone keep nobody from
// copying a database: not those who say nothing of a template, and, for long, nobody past
// the proxy either.
func TestCreateDatabase(t *testing.T) {
	t.Parallel()
	p := startProxy(t, lent(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "")
	use := func(database string) {
		idle, gone := p.connect(t, "dbname="+database), p.connect(t, "dbname="+database)
		for _, c := range []*pgx.Conn{idle, gone} {
			must(t, c, "create table used(i int)", "drop table used")
		}
		pgtest.Must(t, gone.Close(t.Context()))
	}
	use("template1")
	must(t, admin, "create database made", "alter database made is_template true")
	use("template1")
	direct, err := pgx.Connect(t.Context(), lent(t).Nodes()[0].URL("postgres"))
	pgtest.Must(t, err)
	defer direct.Close(t.Context())
	copied := func(how string) { // PostgreSQL waits 5 s for others to leave, which a busy machine can need
		eventually(t, "copied past the proxy: "+how, func() bool { return errorCode(t, direct, how) != "55006" })
		must(t, direct, "drop database copied")
	}
	copied("create database copied")
	use("made")
	copied("create database copied template made")
	must(t, admin, "alter database made is_template false", "drop database made")
}
