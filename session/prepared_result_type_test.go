package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestChangedResult checks that a prepared statement whose result type has changed fails as on a
// direct connection, even on a server connection that never prepared it.
func TestChangedResult(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	for _, inBlock := range []bool{false, true} {
		for _, change := range []string{
			"ALTER TABLE changed ADD more int",
			"ALTER TABLE changed ALTER v TYPE varchar(10)",
			"ALTER TABLE changed RENAME v TO w; ALTER TABLE changed RENAME w TO v", // the result type ends up unchanged
			"DROP TABLE changed; CREATE TABLE changed (id int, v text); INSERT INTO changed VALUES (1, 'x')",
			"DROP TABLE changed",
		} {
			t.Run(fmt.Sprint(change, inBlock), func(t *testing.T) {
				direct := runAcrossSchemaChange(t, sharedCluster(t).Leader().Addr(), change, inBlock)
				proxied := runAcrossSchemaChange(t, p.addr, change, inBlock)
				if !slices.Equal(direct, proxied) {
					t.Errorf("directly\n%q\nthrough the proxy\n%q", direct, proxied)
				}
			})
		}
	}
}

// runAcrossSchemaChange runs prepared statements before and after the DDL in change, and returns
// the responses. Through the proxy, the later runs use another server connection.
func runAcrossSchemaChange(t *testing.T, addr, change string, inBlock bool) (seen []string) {
	params := map[string]string{"user": "postgres", "database": "postgres"}
	r, other := dialRaw(t, addr, params), dialRaw(t, addr, params)
	simple := func(r *rawClient, sql string) []string {
		r.Send(&pgproto3.Query{String: sql})
		r.flush()
		return r.untilReady()
	}
	run := func() {
		for _, name := range []string{"read", "write"} {
			r.Send(&pgproto3.Bind{PreparedStatement: name})
			r.Send(&pgproto3.Describe{ObjectType: 'P'})
			r.Send(&pgproto3.Execute{})
			r.Send(&pgproto3.Sync{})
			r.flush()
			seen = append(seen, r.untilReady()...)
		}
	}
	simple(r, "DROP TABLE IF EXISTS changed; CREATE TABLE changed (id int, v text); INSERT INTO changed VALUES (1, 'x')")
	for name, sql := range map[string]string{"read": "SELECT * FROM changed ORDER BY id", "write": "UPDATE changed SET id = 2 RETURNING *"} {
		r.Send(&pgproto3.Parse{Name: name, Query: sql})
		r.Send(&pgproto3.Sync{})
		r.flush()
		r.untilReady()
	}
	run()
	simple(r, change)
	simple(other, "BEGIN") // occupies the server connection that r has used so far
	if inBlock {
		seen = append(seen, simple(r, "BEGIN")...)
		run()
		seen = append(seen, simple(r, "ROLLBACK")...)
	} else {
		run()
		run()
	}
	simple(other, "ROLLBACK")
	seen = append(seen, simple(r, "SELECT count(*) FROM changed WHERE id = 2")...)
	return seen
}

// TestResultCheckKeepsConstants checks that the comparison of result types after DDL does not prepare a
// statement under later settings.
func TestResultCheckKeepsConstants(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "SELECT", nil)
	r := p.dialRaw(t, map[string]string{"TimeZone": "Asia/Tokyo"})
	r.mustRun("begin", holdLeaderConn)
	r.sendBatch(parse("s", "select timestamptz '2020-01-01 00:00'"))
	r.mustRun("commit", "set time zone 'UTC'", "create table unrelated ()")
	p.awaitCatalog(t)
	r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow 2019-12-31 15:00:00+00", "CommandComplete SELECT 1", "ReadyForQuery I")
}

// TestConstantsFollowTheSettingsAtParse prepares a statement before the proxy has stored a new time zone,
// and runs it later on a follower.
func TestConstantsFollowTheSettingsAtParse(t *testing.T) {
	t.Parallel()
	prepare, run := wireBytes(parse("s", "select extract(epoch from timestamptz '2024-01-01 00:00')"), sync), messageTurn(bind("", "s"), execute("", 0), sync)
	const set, local = "set time zone 'Asia/Tokyo'", "set local time zone 'Asia/Tokyo'"
	expectSameAsDirect(t, map[string][]turn{
		"same batch":          {rawTurn(runExtended(set), prepare), run, query("reset time zone"), run},
		"transaction":         {query("begin"), query(set), rawTurn(prepare), query("commit"), run},
		"local":               {query("begin"), query(local), rawTurn(prepare), query("commit"), run},
		"local in same batch": {query("begin"), rawTurn(runExtended(local), prepare), query("commit"), run},
		"after rollback":      {query("begin"), query(set), rawTurn(runExtended("rollback"), prepare), run},
		"similar name":        {rawTurn(runExtended("set app.timezone = 1"), prepare[:len(prepare)-5], runExtended(set), wireBytes(sync)), run},
	})
}

// TestConstantsIgnoreOtherClients lets one client be the first to run a shared statement on a connection,
// under a time zone of its own. Another client must still get the constant that it prepared.
func TestConstantsIgnoreOtherClients(t *testing.T) {
	t.Parallel()
	sharedCluster(t)
	const local = "set local time zone 'Asia/Tokyo'"
	run := func(value string) []byte { return wireBytes(bind("", "s", value), execute("", 0)) }
	end := wireBytes(sync)
	for name, turns := range map[string][]turn{
		"one batch":       {rawTurn(runExtended("begin"), runExtended(local), run("x"), runExtended("commit"), end)},
		"SET in batch":    {rawTurn(runExtended("set time zone 'Asia/Tokyo'"), run("x"), end)},
		"transaction":     {query("begin"), query(local), rawTurn(run("x"), end), query("commit")},
		"long Bind":       {query("set time zone 'Asia/Tokyo'"), rawTurn(run(strings.Repeat("x", 300_000)), end)},
		"long after SET":  {rawTurn(runExtended(local), run(strings.Repeat("x", 300_000)), end)},
		"unreported name": {query("begin"), query("set local array_nulls = off"), rawTurn(run("x"), end), query("commit")},
	} {
		t.Run(name, func(t *testing.T) {
			p := startSingleConnProxy(t)
			first, other := p.dialRaw(t, map[string]string{"TimeZone": "UTC"}), p.dialRaw(t, map[string]string{"TimeZone": "UTC"})
			for _, r := range []*rawClient{first, other} {
				r.sendBatch(parse("s", "select extract(hour from timestamptz $t$2024-01-01 00:00$t$ at time zone $t$UTC$t$), ($t${NULL}$t$::text[])[1] is null where length($1) > 0 and pg_current_xact_id() is not null"))
			}
			p.dialRaw(t, nil).mustRun("begin", holdLeaderConn, "deallocate all", "commit") // the connection loses the statement
			first.runConversation(turns)
			other.expect(rawTurn(run("x"), end), "BindComplete", "DataRow 0 t", "CommandComplete SELECT 1", "ReadyForQuery I")
		})
	}
}
