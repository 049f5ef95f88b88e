package session_test

import (
	"strings"
	"testing"
)

// TestMovedTxnLeavesNoClientNames moves a transaction whose follower connection has statements under its client's names.
// The next user of that connection has another statement of the same name.
func TestMovedTxnLeavesNoClientNames(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	for _, sql := range []string{"select count(*) from pg_prepared_statements", "prepare z as select 1"} {
		first, next := p.dialRaw(t, nil), p.dialRaw(t, nil)
		first.sendBatch(parse("s", "select 'first'"))
		next.sendBatch(parse("s", "select 'next'"))
		startTxnOnFollower(t, p, first, query("select now()"))
		first.sendBatch(parse("q", sql))
		first.sendBatch(bind("", "q"), execute("", 0))
		first.mustRun("commit")
		_ = first.conn.Close()
		eventually(t, "a run on the follower", func() bool {
			if got := strings.Join(next.sendBatch(bind("", "s"), execute("", 0)), "; "); !strings.Contains(got, "DataRow next") {
				t.Fatalf("after %s: %s", sql, got)
			}
			return strings.Contains(next.showVariable("node"), " follower:")
		})
	}
}
