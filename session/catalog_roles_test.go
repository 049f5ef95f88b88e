package session_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLookupsOutliveRoles checks that the catalog is still loaded, and new tables are read on
// followers, after roles that have logged in are dropped or lose access.
func TestLookupsOutliveRoles(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	leader := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, leader, "create role staying login superuser", "create database lookups")
	defer mustExec(t, leader, "drop database lookups with (force)", "drop role staying")
	staying := p.connect(t, "dbname=lookups&user=staying")
	mustExec(t, staying, "create table before(i int)")
	awaitFollower(t, staying, "select * from before")
	for i, end := range []string{"drop role passing", "revoke connect on database lookups from public", "alter role passing nologin"} {
		t.Run(end, func(t *testing.T) {
			mustExec(t, leader, "create role passing login")
			defer mustExec(t, leader, "drop role if exists passing")
			mustExec(t, p.connect(t, "dbname=lookups&user=passing"), "select")
			mustExec(t, leader, end, "grant connect on database lookups to staying")
			expectNewTableOnFollower(t, staying, fmt.Sprintf("made_%d", i))
			mustExec(t, leader, "grant connect on database lookups to public")
		})
	}
	mustExec(t, leader, "alter role staying nologin") // open sessions continue, and only the monitor role can load the catalog
	expectNewTableOnFollower(t, staying, "made_past_all")
}

// expectNewTableOnFollower creates a table and checks that a follower serves a read of it within a few seconds.
func expectNewTableOnFollower(t *testing.T, conn *pgx.Conn, table string) {
	t.Helper()
	mustExec(t, conn, "create table "+table+"(i int)")
	eventuallyWithin(t, 8*time.Second, table+" read on a follower", func() bool {
		mustExec(t, conn, "select * from "+table)
		return servedByFollower(t, conn)
	})
}
