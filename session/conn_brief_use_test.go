package session_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestPrepareAndLoginWhilePoolIsFull checks that clients can log in, and prepare and describe statements, while
// transactions hold every pooled connection. pgbench waits for such responses before it continues
// those transactions. A new transaction must still wait, and must not get one of the spare
// connections opened for brief use.
func TestPrepareAndLoginWhilePoolIsFull(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	createTable(t, "brief")
	p := startSingleConnProxy(t)
	holder, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	holder.exchange(query("begin"))
	holder.expect(query("insert into brief values (1)"), "CommandComplete INSERT 0 1", "ReadyForQuery T")
	third := p.dialRaw(t, nil)
	third.mustRun("begin")
	third.Send(&pgproto3.Query{String: holdLeaderConn})
	third.flush()
	waits := func() bool { return p.countWaiting() == 1 }
	eventually(t, "a transaction waits", waits)

	turn := func(r *rawClient, messages ...pgproto3.FrontendMessage) {
		for _, m := range messages {
			r.Send(m)
		}
		r.Send(&pgproto3.Sync{})
		r.flush()
		r.untilReady()
	}
	for _, text := range []string{"select i from brief for update", "begin", "delete from brief where i = $1"} {
		turn(other, &pgproto3.Parse{Name: text, Query: text})
		turn(other, &pgproto3.Describe{ObjectType: 'S', Name: text})
	}
	another := p.dialRaw(t, map[string]string{"application_name": "brief_another"}) // a new name, so nothing is cached for this login
	turn(another, &pgproto3.Parse{Name: "x", Query: "update brief set i = 2"})
	if !waits() {
		t.Error("the transaction has got a spare connection")
	}
	holder.expect(query("commit"), "CommandComplete COMMIT", "ReadyForQuery I")
	third.untilReady()
	third.expect(query("commit"), "CommandComplete COMMIT", "ReadyForQuery I")
	eventually(t, "the spare ones are closed", func() bool {
		for _, s := range p.pool.Stat() {
			if s.Open > 1 {
				return false
			}
		}
		return true
	})
}
