package session_test

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestSettingIsNotTakenForCommitLSN checks the position that the proxy records for a write that is
// sent together with the session's settings. set_config returns its value, and a binary LSN has 8
// bytes.
func TestSettingIsNotTakenForCommitLSN(t *testing.T) {
	t.Parallel()
	createTable(t, "eight_bytes")
	p := startProxy(t, sharedCluster(t), withOneConnection)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	leader := connectDirect(t, sharedCluster(t).Leader())
	insertLSN := func() lsn.LSN {
		at, err := lsn.Parse(queryString(t, leader, "select pg_current_wal_insert_lsn()::text"))
		pgtest.Must(t, err)
		return at
	}
	const insert = "insert into public.eight_bytes values (1)"
	for name, write := range map[string]turn{
		"one statement":  query(insert),
		"two statements": query(insert + "; " + insert),
		"transaction":    query("begin; " + insert + "; commit"),
		"pipeline":       messageTurn(parse("", insert), bind("", ""), execute("", 0), parse("", insert+",(2)"), bind("", ""), execute("", 0), sync),
	} {
		for _, path := range []string{"tenant1", "keycloak"} {
			r := p.dialRaw(t, map[string]string{"search_path": path})
			p.dialRaw(t, nil).mustRun(insert) // so that the connection has other settings
			before := insertLSN()
			r.exchange(write)
			if acked, after := p.server.Acknowledged(), insertLSN(); len(acked) != 1 || acked[0].LSN <= before || acked[0].LSN > after {
				t.Fatalf("%s, search_path %s: acknowledged %v, want a position after %v and up to %v", name, path, acked, before, after)
			}
		}
	}
}
