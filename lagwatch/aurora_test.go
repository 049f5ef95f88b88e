package lagwatch

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLeaderWithoutWALReceiverFunction checks that a leader is usable although
// pg_stat_get_wal_receiver() raises an error, as it does on Amazon Aurora.
func TestLeaderWithoutWALReceiverFunction(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	conn := dialNode(t, leader)
	exec(t, conn, "ALTER FUNCTION pg_stat_get_wal_receiver() RENAME TO replaced")
	exec(t, conn, `CREATE FUNCTION pg_catalog.pg_stat_get_wal_receiver(OUT pid int, OUT status text, OUT received_tli int)
		LANGUAGE plpgsql STABLE AS 'BEGIN RAISE feature_not_supported; END'`)
	if _, err := conn.Exec(t.Context(), "SELECT pg_stat_get_wal_receiver()"); err == nil {
		t.Fatal("control: the function works")
	}
	startWatcher(t, Options{}, leader).awaitStates("leader 0: usable")
}
