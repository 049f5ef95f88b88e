package session_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// briefConversations are run inside a transaction that has not written yet. None executes a
// statement that needs the leader.
var briefConversations = map[string][]turn{
	"parse":    {messageTurn(parse("s", "update brief_txn set a = $1"), sync)},
	"unnamed":  {messageTurn(parse("", "delete from brief_txn where a = $1"), describeMsg('S', ""), sync)},
	"describe": {messageTurn(parse("s", "insert into brief_txn values ($1) returning a"), sync), messageTurn(describeMsg('S', "s"), sync)},
	"flush": {
		messageTurn(parse("s", "select a from brief_txn for update"), describeMsg('S', "s"), &pgproto3.Flush{}).readUntil("RowDescription"),
		messageTurn(sync),
	},
	"read":     {messageTurn(parse("s", "select now(), a from brief_txn"), describeMsg('S', "s"), sync)},
	"commands": {messageTurn(parse("a", "END"), parse("b", "set local work_mem = 100"), parse("c", "create temp table x ()"), sync)},
	"invalid": {
		query("savepoint p"), messageTurn(parse("s", "update brief_txn set missing = 1"), sync),
		messageTurn(parse("s", "update brief_txn set a = 1"), sync), query("update brief_txn set a = 1"), query("savepoint q"), query("release p"),
		query("rollback to p"), messageTurn(parse("s", "update brief_txn set a = 2"), sync),
	},
	"resets": {messageTurn(parse("a", "discard all"), sync), messageTurn(parse("b", "deallocate all"), sync), messageTurn(parse("c", "deallocate a"), sync)},
	"statement names": {
		messageTurn(parse("s", "select a from brief_txn"), sync), messageTurn(parse("e", "execute s"), describeMsg('S', "e"), sync),
		messageTurn(parse("p", "prepare q as select 1"), sync), messageTurn(parse("l", "select name from pg_prepared_statements"), sync),
		messageTurn(describeMsg('S', "s"), describeMsg('S', "e"), sync), messageTurn(parse("s", "select 2"), sync),
		query("deallocate s"), query("execute s"), query("discard all"),
	},
	"duplicate name": {messageTurn(parse("s", "delete from brief_txn"), sync), messageTurn(parse("s", "delete from brief_txn"), sync)},
}

// TestOptimisticTxnDoesNotWaitToPrepare checks that a client whose BEGIN has returned can prepare and
// describe statements while other transactions hold the whole pool, and gets the same responses as
// on a direct connection. The holder commits only afterwards, like another client of the same thread.
func TestOptimisticTxnDoesNotWaitToPrepare(t *testing.T) {
	t.Parallel()
	createTable(t, "brief_txn")
	p := startProxy(t, sharedCluster(t), withOneConnection)
	p.server.SetSpareConnTimeout(time.Hour) // a busy machine may need longer than the default to connect
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	for name, turns := range briefConversations {
		t.Run(name, func(t *testing.T) {
			turns = slices.Concat([]turn{query("begin")}, turns)
			want := dialRaw(t, sharedCluster(t).Leader().Addr(), nil).runConversation(append(turns, query("rollback")))
			holder, clients := p.dialRaw(t, nil), []*rawClient{p.dialRaw(t, nil), p.dialRaw(t, nil)}
			holder.mustRun("begin", "insert into brief_txn values (1)")
			for _, r := range clients { // the second would wait if the first kept the spare connection
				if got := r.runConversation(turns); !slices.Equal(got, want[:len(want)-2]) {
					t.Errorf("got  %q\nwant %q", got, want[:len(want)-2])
				}
			}
			holder.mustRun("rollback")
			for _, r := range clients {
				r.mustRun("rollback")
			}
		})
	}

	// The transaction still works afterwards, and remembers that the Parse took a snapshot.
	holder, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	holder.mustRun("begin", "insert into brief_txn values (1)")
	r.mustRun("begin", "savepoint p")
	r.sendBatch(parse("s", "insert into brief_txn values ($1)"))
	holder.mustRun("rollback")
	r.expect(messageTurn(bind("", "s", "7"), execute("", 0), sync), "BindComplete", "CommandComplete INSERT 0 1", "ReadyForQuery T")
	r.mustRun("rollback to p", "release p")
	r.expectRow("select count(*) from brief_txn", "0")
	r.expect(query("set transaction isolation level serializable"),
		"ErrorResponse 25001 SET TRANSACTION ISOLATION LEVEL must be called before any query", "ReadyForQuery E")
	r.mustRun("rollback")
}

// TestParseWithoutSpareConnection checks that a Parse in an optimistic transaction returns even if a
// per-database limit forbids the spare connection, and that its error is then reported at first use.
func TestParseWithoutSpareConnection(t *testing.T) {
	t.Parallel()
	createTable(t, "no_spare")
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size, s.pool.OfDatabase = 1, 1 })
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	holder, r := p.dialRaw(t, nil), p.dialRaw(t, nil)
	holder.mustRun("begin", "insert into no_spare values (1)")
	r.mustRun("begin")
	for i, column := range []string{"a", "missing"} {
		r.expect(messageTurn(parse(fmt.Sprint(i), "update no_spare set "+column+" = 2"), sync), "ParseComplete", "ReadyForQuery T")
	}
	holder.mustRun("commit")
	r.expect(messageTurn(bind("", "0"), execute("", 0), sync), "BindComplete", "CommandComplete UPDATE 1", "ReadyForQuery T")
	r.expect(messageTurn(bind("", "1"), execute("", 0), sync),
		`ErrorResponse 42703 column "missing" of relation "no_spare" does not exist`, "ReadyForQuery E")
	r.mustRun("rollback")
}
