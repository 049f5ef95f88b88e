package session_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestErrorInFrontOfQuery sends a pipeline that fails before a Query, without a Sync, on a
// connection that needs a settings sync. The server must ignore the Query and everything up to the
// next Sync.
func TestErrorInFrontOfQuery(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.exchange(query("set geqo to off"))
	for range 3 {
		other.exchange(query("create temp table passing(i int) on commit drop")) // the leader connection now has the other session's settings
		failing := messageTurn(execute("none", 0), &pgproto3.Query{String: "create table ignored(i int)"})
		r.expect(failing.readUntil("ErrorResponse"), `ErrorResponse 34000 portal "none" does not exist`)
		r.expect(messageTurn(append(extendedMessages("select 1"), sync)...), "ReadyForQuery I")
		r.expect(query("show geqo"), "RowDescription", "DataRow off", "CommandComplete SHOW", "ReadyForQuery I")
	}
	if got := r.queryValue("select to_regclass('ignored') is null"); got != "t" {
		t.Error("the Query was not ignored")
	}
	if n := p.server.Stat().Panics; n != 0 {
		t.Errorf("%d panics", n)
	}
}

// TestSettingThatCannotBeSet checks that a failed SET is not applied to the session's later
// connections.
func TestSettingThatCannotBeSet(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	r, other := p.dialRaw(t, nil), p.dialRaw(t, nil)
	r.expect(query("set max_connections to 1"),
		`ErrorResponse 55P02 parameter "max_connections" cannot be changed without restarting the server`, "ReadyForQuery I")
	other.exchange(query("set geqo to off"))
	for range 3 {
		other.exchange(query("create temp table passing(i int) on commit drop"))
		r.expect(query("set local work_mem to '5MB'; show geqo"), "CommandComplete SET", "RowDescription", "DataRow on", "CommandComplete SHOW", "ReadyForQuery I")
	}
}
