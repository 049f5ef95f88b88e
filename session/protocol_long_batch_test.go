package session_test

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestLongBatchIsOneTransaction checks that the proxy does not commit a part of a batch that it forwards
// in parts, after the batch has ended a transaction block.
func TestLongBatchIsOneTransaction(t *testing.T) {
	t.Parallel()
	createTable(t, "long_batch")
	repeat := func(sql string) []byte {
		return slices.Concat(wireBytes(parse("", sql)), slices.Repeat(wireBytes(bind("", ""), execute("", 0)), 2500))
	}
	const insert = "insert into long_batch values (1)"
	fail := []turn{query("delete from long_batch"), query("begin"), query("select 1/0")}
	count := query("select count(*) from long_batch")
	expectSameAsDirect(t, map[string][]turn{
		"commits": append(slices.Clone(fail), rawTurn(runExtended("rollback"), repeat(insert), wireBytes(sync)), count),
		"fails":   append(slices.Clone(fail), rawTurn(runExtended("rollback"), repeat(insert), runExtended("select 1/0"), wireBytes(sync)), count),
		"flushed": append(slices.Clone(fail), rawTurn(runExtended("rollback", insert), wireBytes(&pgproto3.Flush{}), runExtended("select 1/0"), wireBytes(sync)), count),
		"reads": {
			query("begin isolation level repeatable read read only"), query("select 1"),
			rawTurn(runExtended("commit"), repeat("select 2"), wireBytes(sync)),
		},
	})
}
