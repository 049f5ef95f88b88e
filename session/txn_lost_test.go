package session_test

import (
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestEndOfLostTxnNeedsNoConn ends a transaction whose follower has restarted, while the leader's only connection is in use.
func TestEndOfLostTxnNeedsNoConn(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	holder, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	zone := r.firstRow("show timezone")
	for _, end := range []turn{query("rollback"), pipelineTurn("rollback"), query("commit")} {
		startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
		r.mustRun("set timezone = 'Asia/Tokyo'")
		holder.mustRun("begin", "select txid_current()")
		pgtest.Must(t, c.Followers()[0].Restart(t.Context()))
		if got := strings.Join(r.exchange(query("select 1")), "; "); !strings.HasSuffix(got, "ReadyForQuery E") {
			t.Fatalf("the transaction is not lost: %s", got)
		}
		if got := strings.Join(r.exchange(end), "; "); !strings.HasSuffix(got, "CommandComplete ROLLBACK; ReadyForQuery I") {
			t.Errorf("%q: %s", end.bytes(), got)
		}
		holder.mustRun("commit")
		r.expectRow("select current_setting('timezone') from txid_current()", zone)
	}
}
