package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestDropDatabase checks that the proxy's idle connections do not block copying, renaming or
// dropping a database, and that its catalog is not reused for a new database of the same name.
func TestDropDatabase(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "")
	for _, relation := range []string{"table thing (i int)", "view thing as select nextval('counter') as i"} {
		mustExec(t, admin, "create database dropped")
		inside := p.connect(t, "dbname=dropped")
		mustExec(t, inside, "create sequence counter", "create "+relation)
		for range 20 { // also opens connections to the followers
			mustExec(t, inside, "select count(*) from thing")
		}
		if err := inside.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		mustExec(t, admin, "create database copied template dropped", "drop database copied",
			"alter database dropped rename to renamed", `drop database "renamed"`)
	}
}

// TestCreateDatabase checks that the connections of idle or closed sessions do not block CREATE
// DATABASE from copying a template, whether it is implicit or named. A client that bypasses the
// proxy is blocked only briefly.
func TestCreateDatabase(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	admin := p.connect(t, "")
	use := func(database string) {
		idle, gone := p.connect(t, "dbname="+database), p.connect(t, "dbname="+database)
		for _, c := range []*pgx.Conn{idle, gone} {
			mustExec(t, c, "create table used(i int)", "drop table used")
		}
		pgtest.Must(t, gone.Close(t.Context()))
	}
	use("template1")
	mustExec(t, admin, "create database made", "alter database made is_template true")
	use("template1")
	direct, err := pgx.Connect(t.Context(), sharedCluster(t).Nodes()[0].URL("postgres"))
	pgtest.Must(t, err)
	defer direct.Close(t.Context())
	copied := func(how string) { // PostgreSQL waits 5 s for other connections, too short on a busy machine
		eventually(t, "copied on a direct connection: "+how, func() bool { return errorCode(t, direct, how) != "55006" })
		mustExec(t, direct, "drop database copied")
	}
	copied("create database copied")
	use("made")
	copied("create database copied template made")
	mustExec(t, admin, "alter database made is_template false", "drop database made")
}

// TestVacatingNeedsPrivilege checks that only a role that may remove a database closes its connections, and that
// it can swap two databases in one request.
func TestVacatingNeedsPrivilege(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create role owner login createdb; create role nonowner login createdb; create role dba superuser; create role dba_member login in role dba", nil)
	admin := connectDirect(t, c.Leader())
	mustExec(t, admin, "create database my_shop owner owner", `create database "ré\stored" owner owner`, "create database other owner nonowner")
	app := p.dialRaw(t, map[string]string{"database": "my_shop"})
	p.dialRaw(t, map[string]string{"database": `ré\stored`}).mustRun(holdLeaderConn)
	const backend = "select max(backend_start) from pg_stat_activity where datname = 'my_shop' and query like 'select max%'"
	before := app.firstRow(backend)
	nonowner := p.dialRaw(t, map[string]string{"user": "nonowner", "database": "postgres"})
	for _, sql := range []string{"drop database my_shop", "create database stolen template my_shop", "select; alter database my_shop rename to mine"} {
		if got := strings.Join(nonowner.exchange(query(sql)), "; "); !strings.Contains(got, "ErrorResponse 42501") {
			t.Fatalf("%s: %s", sql, got)
		}
		app.expectRow(backend, before)
	}
	nonowner.sendBatch(parse("", "drop database my_shop"))
	app.expectRow(backend, before)

	owner := p.dialRaw(t, map[string]string{"user": "owner", "database": "postgres"})
	owner.mustRun(`alter database my_shop rename to old; alter database "ré\stored" rename to my_shop`)
	p.dialRaw(t, map[string]string{"database": "old"}).mustRun(holdLeaderConn)

	// asyncpg executes a statement after a Flush.
	member := p.dialRaw(t, map[string]string{"user": "dba_member", "database": "postgres"})
	member.mustRun("set role dba")
	member.exchange(messageTurn(parse("s", "create database copied template old"), flushMsg).readUntil("ParseComplete"))
	member.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "CommandComplete CREATE DATABASE", "ReadyForQuery I")

	p.dialRaw(t, map[string]string{"database": "other"}).mustRun(holdLeaderConn)
	mustExec(t, admin, "revoke select on pg_database from public")
	nonowner.mustRun("begin", "alter database other rename to newer", "commit")
}
