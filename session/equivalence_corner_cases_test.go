package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// cornerCases are conversations with errors, pipelining and interruptions at awkward points. They are
// run like those of equivalence_test.go.
var cornerCases = map[string][]turn{
	"parse of a known text, flush": {
		messageTurn(parse("e1", "select 11"), sync),
		messageTurn(parse("e2", "select 11"), flushMsg).readUntil("ParseComplete"), messageTurn(sync),
		query("begin"), messageTurn(bind("", "e1"), sync),
		messageTurn(parse("e3", "select 11"), flushMsg).readUntil("ParseComplete"), messageTurn(sync), query("commit"),
	},
	"parse of a known text in a failed transaction": {
		messageTurn(parse("f1", "select 12"), sync),
		query("begin"), messageTurn(bind("", "f1"), execute("", 0), sync), query("select 1/0"),
		messageTurn(parse("f2", "select 12"), sync), query("rollback"), messageTurn(parse("f2", "select 12"), sync),
	},
	"query behind a failed parse": {
		messageTurn(parse("", "selec 1"), &pgproto3.Query{String: "select 2"}).readUntil("ErrorResponse"), messageTurn(sync), query("select 1"),
	},
	"error and function result that are large": {
		query("select repeat('x', 5000000)::int"), query("select 1"),
		query("begin"),
		messageTurn(&pgproto3.FunctionCall{Function: 1621, ArgFormatCodes: []uint16{0}, Arguments: [][]byte{[]byte("x")}}),
		query("select 1"), query("rollback"),
	},
	"prepare again after a column was added": {
		query("create table h(a int)"),
		query("begin"), messageTurn(parse("h1", "select * from h"), bind("", "h1"), describeMsg('P', ""), execute("", 0), sync), query("commit"),
		query("alter table h add b int"), messageTurn(closeMsg('S', "h1"), sync),
		query("begin"), messageTurn(parse("h2", "select * from h"), bind("", "h2"), describeMsg('P', ""), execute("", 0), sync), query("rollback"),
		messageTurn(closeMsg('S', "h2"), sync),
		query("begin"), messageTurn(parse("h2", "select * from h"), bind("", "h2"), describeMsg('P', ""), execute("", 0), sync), query("rollback"),
		query("drop table h"),
	},
	"prepare again after the table was dropped": {
		query("create table h(a int)"),
		query("begin"), messageTurn(parse("h1", "select * from h"), sync), query("commit"),
		messageTurn(closeMsg('S', "h1"), sync), query("drop table h"),
		query("begin"), messageTurn(parse("h1", "select * from h"), sync), query("rollback"),
	},
	"deallocate all among others": {
		messageTurn(parse("i1", "select 13"), sync), query("deallocate all; select 1"), messageTurn(bind("", "i1"), execute("", 0), sync),
	},
	"rollback after an error": {
		query("begin"), messageTurn(parse("", "select 1/0"), bind("", ""), execute("", 0), sync),
		messageTurn(parse("j", "rollback"), bind("", "j"), execute("", 0), sync),
		query("begin"), query("select 1/0"), messageTurn(bind("", "j"), execute("", 0), sync),
		query("begin"), query("savepoint a"), query("select 1/0"),
		messageTurn(parse("j2", "rollback to a"), sync), messageTurn(bind("", "j2"), execute("", 0), sync), query("select 1"), query("commit"),
		query("begin"), query("create table never(i int)"), query("selec"), query("commit"),
	},
	"malformed messages": {
		rawTurn([]byte{'B', 0, 0, 0, 5, 'x'}, wireBytes(sync)), query("select 1"),
		rawTurn([]byte{'D', 0, 0, 0, 6, 'Z', 0}, wireBytes(sync)), query("select 1"),
		rawTurn([]byte{'Q', 0, 0, 0, 15}, []byte("select 1\x00xx")), query("select 1"),
		rawTurn(wireBytes(parse("s4", "select 1")), []byte{'B', 0, 0, 0, 16, 0, 's', '4', 0, 0, 0, 0, 0, 0, 0, 9, 9}, wireBytes(execute("", 0), sync)),
		query("select 1"), messageTurn(parse("s5", "select 1"), sync),
		rawTurn([]byte{'C', 0, 0, 0, 10, 'S', 's', '5', 0, 9, 9}, wireBytes(sync)), messageTurn(bind("", "s5"), execute("", 0), sync),
		rawTurn([]byte{'D', 0, 0, 0, 10, 'S', 's', '5', 0, 9, 9}, wireBytes(sync)),
	},
	"implicit transaction whose second statement fails": {
		query("create table tt(i int primary key)"),
		messageTurn(parse("t1", "insert into tt values ($1)"), bind("", "t1", "1"), execute("", 0), bind("", "t1", "1"), execute("", 0), sync),
		query("select count(*) from tt"), query("drop table tt"),
	},
	"begin and commit in one batch": {
		query("create table u(i int primary key)"),
		messageTurn(slices.Concat(extendedMessages("begin"), extendedMessages("insert into u values (1)"), extendedMessages("commit"), []pgproto3.FrontendMessage{sync})...),
		messageTurn(slices.Concat(extendedMessages("begin"), extendedMessages("insert into u values (1)"), extendedMessages("commit"), []pgproto3.FrontendMessage{sync})...),
		query("select 1"), query("rollback"), query("select count(*) from u"), query("drop table u"),
	},
	"more statements in a batch than a connection keeps": {
		messageTurn(parse("a1", "select 21"), parse("a2", "select 22"), parse("a3", "select 23"), parse("a4", "select 24"), parse("a5", "select 25"),
			bind("", "a1"), execute("", 0), bind("", "a5"), execute("", 0), bind("", "a2"), execute("", 0), describeMsg('S', "a3"), sync),
		messageTurn(bind("", "a4"), execute("", 0), parse("bad", "selec"), bind("", "a1"), sync),
		messageTurn(bind("", "a1"), execute("", 0), bind("", "a2"), execute("", 0), bind("", "a3"), execute("", 0),
			bind("", "a4"), execute("", 0), bind("", "a5"), execute("", 0), sync),
	},
	"close in a failed batch, and a name taken again": {
		messageTurn(parse("w", "select 31"), sync),
		messageTurn(parse("", "selec"), closeMsg('S', "w"), parse("w", "select 32"), sync), messageTurn(bind("", "w"), execute("", 0), sync),
		messageTurn(closeMsg('S', "w"), parse("w", "select 33"), bind("", "w"), execute("", 0), closeMsg('S', "w"), parse("w", "select 34"), bind("", "w"), execute("", 0), sync),
		messageTurn(bind("", "w"), execute("", 0), parse("w", "select 35"), sync), messageTurn(bind("", "w"), execute("", 0), sync),
		messageTurn(parse("z", "select 1"), sync), messageTurn(closeMsg('S', "z"), flushMsg).readUntil("CloseComplete"), messageTurn(sync),
		messageTurn(bind("", "z"), flushMsg).readUntil("ErrorResponse"), messageTurn(sync),
	},
	"unnamed statement and errors": {
		messageTurn(parse("", "select 40"), sync), messageTurn(execute("none", 0), parse("", "set work_mem = '5MB'"), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select 41"), sync), messageTurn(parse("", "selec"), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select 42"), sync), messageTurn(parse("x", "selec"), parse("", "select 43"), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select 44"), closeMsg('S', ""), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select 45"), sync), messageTurn(closeMsg('S', ""), sync), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select 46"), sync), query("begin"), query("rollback"), messageTurn(bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "select 47"), sync), query("selec"), messageTurn(bind("", ""), execute("", 0), sync),
		query("begin"), messageTurn(parse("", "select 48"), sync), query("selec"), messageTurn(parse("", "select 49"), sync), query("rollback"),
		messageTurn(bind("", ""), execute("", 0), sync),
	},
	"portal, flush by flush": {
		query("begin"),
		messageTurn(parse("", "select generate_series(1,5)"), bind("p", ""), execute("p", 2), flushMsg).readUntil("PortalSuspended"),
		messageTurn(execute("p", 2), flushMsg).readUntil("PortalSuspended"), messageTurn(execute("p", 2), flushMsg).readUntil("CommandComplete"),
		messageTurn(closeMsg('P', "p"), flushMsg).readUntil("CloseComplete"), messageTurn(sync), query("commit"),
	},
}

// extendedMessages returns the Parse, Bind and Execute messages for a statement, without a Sync.
func extendedMessages(sql string) []pgproto3.FrontendMessage {
	return []pgproto3.FrontendMessage{parse("", sql), bind("", ""), execute("", 0)}
}

// longMessageCases are conversations with messages that are too long for the proxy to buffer, or that
// pause in the middle of a message.
var longMessageCases = map[string][]turn{
	"copy fails while a CopyData is half sent": func() []turn {
		// The second half contains a Query that would create a table if it were parsed as a
		// message.
		pad := strings.Repeat("7\tx\n", 25000)
		half := wireBytes(&pgproto3.CopyData{Data: []byte(pad + string(wireBytes(&pgproto3.Query{String: "create table evil(i int)"})) + pad)})
		return []turn{
			query("create table ca(a int, b text)"), query("copy ca from stdin").readUntil("CopyInResponse"),
			rawTurn(wireBytes(&pgproto3.CopyData{Data: []byte("bad\tx\nbad\tx\n")}), half[:90000]),
			rawTurn(half[90000:], wireBytes(&pgproto3.CopyDone{})).withoutReading(50 * time.Millisecond),
			query("select count(*) from ca"), query("select to_regclass('evil') is null"),
			query("copy ca from stdin").readUntil("CopyInResponse"),
			rawTurn(wireBytes(&pgproto3.CopyData{Data: []byte("bad\tx\nbad\tx\n")}), half[:90000]).withoutReading(100 * time.Millisecond),
			rawTurn(half[90000:], wireBytes(&pgproto3.CopyDone{})),
			query("select count(*) from ca"), query("select to_regclass('evil') is null"), query("drop table ca"),
		}
	}(),
	"copy fails and a long CopyData follows": {
		query("create table cb(a int, b text)"), query("copy cb from stdin").readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("bad\tx\n")}),
		messageTurn(&pgproto3.CopyData{Data: []byte(strings.Repeat("7\tx\n", 100000))}, &pgproto3.CopyDone{}).withoutReading(50 * time.Millisecond),
		query("select count(*) from cb"), query("drop table cb"),
	},
	"extended copy fails and the rest follows": {
		query("create table o(a int)"),
		messageTurn(parse("", "copy o from stdin"), bind("", ""), execute("", 0), sync).readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("bad\nbad\n")}).readUntil("ErrorResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte(strings.Repeat("1\n", 200000))}, &pgproto3.CopyDone{}, sync),
		query("select count(*) from o"), query("drop table o"),
	},
	"copy, flush by flush": {
		query("create table o(a int)"),
		messageTurn(parse("", "copy o from stdin"), bind("", ""), execute("", 0), flushMsg).readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{}, flushMsg).readUntil("CommandComplete"),
		messageTurn(parse("", "select count(*) from o"), bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "copy (select generate_series(1,3)) to stdout"), bind("", ""), execute("", 0), flushMsg).readUntil("CommandComplete"),
		messageTurn(sync), query("drop table o"),
	},
	"sync and flush among a copy's data": {
		query("create table n(a int)"),
		messageTurn(&pgproto3.Query{String: "copy n from stdin"}, sync, &pgproto3.CopyData{Data: []byte("1\n")}, flushMsg, &pgproto3.CopyDone{}),
		query("select count(*) from n"), query("drop table n"),
	},
	"long Bind after an error in the batch": {
		messageTurn(parse("", "select nonsense"), flushMsg).readUntil("ErrorResponse"),
		messageTurn(bind("", "", strings.Repeat("y", 300<<10)), execute("", 0), sync), query("select 1"),
	},
	"long Binds of which the first fails": {
		query("create table cc(a text check (length(a) < 10))"), messageTurn(parse("ins", "insert into cc values ($1)"), sync),
		messageTurn(bind("", "ins", strings.Repeat("y", 300<<10)), execute("", 0), bind("", "ins", strings.Repeat("y", 300<<10)), execute("", 0),
			bind("", "ins", "a"), execute("", 0), sync),
		query("select count(*) from cc"), query("drop table cc"),
	},
	"long Bind whose header comes first": func() []turn {
		b := wireBytes(bind("", "", strings.Repeat("y", 300<<10)), execute("", 0), sync)
		return []turn{
			rawTurn(wireBytes(parse("", "select length($1::text)")), b[:5]).withoutReading(100 * time.Millisecond),
			rawTurn(b[5:]), query("select 1"),
		}
	}(),
}

// TestSameAsDirectInCorners checks that the proxy responds like a direct connection in the
// protocol's corner cases.
func TestSameAsDirectInCorners(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	expectSameAsDirect(t, cornerCases)
	expectSameAsDirect(t, longMessageCases)
}
