package session_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// turn is one exchange of a conversation: the client sends its messages in one write, and then
// reads up to ReadyForQuery or another given message.
type turn struct {
	send  []pgproto3.FrontendMessage
	raw   []byte        // bytes sent unchanged after the messages
	until string        // the last message to read; ReadyForQuery if empty
	pause time.Duration // if not 0, sleep this long instead of reading
}

func query(sql string) turn {
	return turn{send: []pgproto3.FrontendMessage{&pgproto3.Query{String: sql}}}
}

func messageTurn(messages ...pgproto3.FrontendMessage) turn { return turn{send: messages} }

// rawTurn returns a turn whose bytes need not be whole messages.
func rawTurn(parts ...[]byte) turn { return turn{raw: slices.Concat(parts...)} }

func (t turn) readUntil(kind string) turn {
	t.until = kind
	return t
}

// withoutReading returns a copy of the turn that sleeps for d instead of reading the response.
func (t turn) withoutReading(d time.Duration) turn {
	t.pause = d
	return t
}

func (t turn) bytes() []byte { return append(wireBytes(t.send...), t.raw...) }

// wireBytes returns the wire encoding of the messages.
func wireBytes(messages ...pgproto3.FrontendMessage) (b []byte) {
	for _, m := range messages {
		var err error
		if b, err = m.Encode(b); err != nil {
			panic(err) // the message exceeds the protocol's size limit
		}
	}
	return b
}

var (
	sync     = &pgproto3.Sync{}
	flushMsg = &pgproto3.Flush{}
)

func parse(name, sql string) *pgproto3.Parse { return &pgproto3.Parse{Name: name, Query: sql} }

func bind(portal, name string, params ...string) *pgproto3.Bind {
	b := &pgproto3.Bind{DestinationPortal: portal, PreparedStatement: name}
	for _, p := range params {
		b.Parameters = append(b.Parameters, []byte(p))
	}
	return b
}

func execute(portal string, rows uint32) *pgproto3.Execute {
	return &pgproto3.Execute{Portal: portal, MaxRows: rows}
}

func describeMsg(kind byte, name string) *pgproto3.Describe {
	return &pgproto3.Describe{ObjectType: kind, Name: name}
}

func closeMsg(kind byte, name string) *pgproto3.Close {
	return &pgproto3.Close{ObjectType: kind, Name: name}
}

// conversations are run directly on the leader and through the proxy. The client must see the same
// responses.
var conversations = map[string][]turn{
	"simple": {
		query("select 1"), query("select 1; select 2"), query(""), query(";;"), query("select 1/0"),
		query("selec 1"), query("select 1; select 1/0; select 2"), query("set datestyle = 'German'; show datestyle"),
	},
	"transaction": {
		query("begin"), query("select 1"), query("select 1/0"), query("select 1"), query("rollback"),
		query("begin"), query("savepoint a"), query("select 1/0"), query("rollback to a"), query("select 2"), query("commit"),
		query("commit"), query("rollback"), query("begin"), query("begin"), query("commit and chain"), query("rollback"),
		query("begin read only"), query("select 1"), query("create table never(i int)"), query("rollback"),
		query("begin isolation level serializable"), query("select 1"), query("commit"),
		query("begin; select 1"), query("select 2"), query("end"),
	},
	"unnamed statement lives on": {
		messageTurn(parse("", "select $1::int + 1"), sync), messageTurn(bind("", "", "1"), execute("", 0), sync),
		messageTurn(bind("", "", "2"), execute("", 0), sync), messageTurn(describeMsg('S', ""), sync),
		query("select 1"), messageTurn(bind("", "", "3"), execute("", 0), sync),
		messageTurn(parse("", "select nonsense from nowhere"), sync), messageTurn(bind("", "", "3"), execute("", 0), sync),
	},
	"unnamed statement is not replaced by what is skipped or cannot be read": {
		// SET LOCAL begins the transaction on a server. A failed optimistic one answers an invalid Bind with 25P02.
		query("begin"), query("set local work_mem = 100"), messageTurn(parse("", "select $1::int + 1"), sync), messageTurn(execute("r", 0), parse("", "select 2"), sync),
		messageTurn(bind("", ""), execute("", 0), sync), query("rollback"),
		messageTurn(parse("", "select $1::int + 1"), sync), query("select '\xff'"), messageTurn(parse("", "select '\xff'"), sync),
		messageTurn(bind("", "", "1"), execute("", 0), sync),
	},
	"named statements": {
		messageTurn(parse("a", "select $1::int"), describeMsg('S', "a"), sync),
		messageTurn(parse("a", "select 2"), sync), messageTurn(parse("a", "select nonsense"), sync),
		messageTurn(bind("", "a", "5"), describeMsg('P', ""), execute("", 0), sync),
		messageTurn(bind("", "missing"), execute("", 0), sync),
		messageTurn(bind("", "a"), execute("", 0), sync),
		messageTurn(closeMsg('S', "a"), sync), messageTurn(bind("", "a", "5"), sync), messageTurn(describeMsg('S', "a"), sync),
		messageTurn(closeMsg('S', "a"), closeMsg('S', "b"), closeMsg('P', "c"), sync),
		messageTurn(parse("a", "select 'again'"), bind("", "a"), execute("", 0), closeMsg('S', "a"), sync),
		messageTurn(parse("bad", "select * from nowhere"), sync), messageTurn(bind("", "bad"), sync),
		messageTurn(parse("bad", "select 1"), bind("", "bad"), execute("", 0), sync),
	},
	"pipeline": {
		messageTurn(parse("", "select 1"), bind("", ""), execute("", 0), parse("", "select 2"), bind("", ""), execute("", 0), sync),
		messageTurn(parse("x", "select 1"), bind("", "x"), execute("", 0), parse("y", "select 1/0"), bind("", "y"), execute("", 0),
			parse("z", "select 3"), bind("", "z"), execute("", 0), sync),
		messageTurn(bind("", "x"), execute("", 0), sync), messageTurn(bind("", "y"), sync), messageTurn(bind("", "z"), sync),
		messageTurn(parse("y", "select 4"), bind("", "y"), execute("", 0), sync),
		messageTurn(sync), messageTurn(flushMsg, sync),
		messageTurn(parse("p", "select generate_series(1, 5)"), bind("c", "p"), execute("c", 2), execute("c", 2), execute("c", 2), sync),
		messageTurn(bind("c", "p"), execute("c", 2), sync), messageTurn(execute("c", 2), sync),
		query("begin"), messageTurn(bind("c", "p"), execute("c", 2), sync), messageTurn(execute("c", 2), sync),
		messageTurn(closeMsg('P', "c"), execute("c", 0), sync), query("rollback"),
	},
	"flush": {
		messageTurn(parse("f", "select $1::int"), describeMsg('S', "f"), flushMsg).readUntil("RowDescription"),
		messageTurn(bind("", "f", "1"), execute("", 0), flushMsg).readUntil("CommandComplete"),
		messageTurn(bind("", "f", "x"), execute("", 0), flushMsg).readUntil("ErrorResponse"),
		messageTurn(bind("", "f", "2"), execute("", 0), sync),
		messageTurn(parse("f", "select 2"), flushMsg).readUntil("ErrorResponse"), messageTurn(sync),
		messageTurn(bind("", "f", "2"), execute("", 0), sync),
		messageTurn(parse("g", "insert into nowhere values (1)"), flushMsg).readUntil("ErrorResponse"), messageTurn(sync),
	},
	"query behind a pipeline": {
		messageTurn(parse("", "select 1"), bind("", ""), execute("", 0), &pgproto3.Query{String: "select 2"}),
		messageTurn(parse("", "select 1"), bind("", "", "x"), &pgproto3.Query{String: "select 3"}).readUntil("ErrorResponse"),
		messageTurn(sync), query("select 4"),
	},
	"malformed": {
		rawTurn([]byte("H\x00\x00\x00\x05x"), wireBytes(sync)), rawTurn([]byte("S\x00\x00\x00\x05x")), query("select 1"),
	},
	"copy in": {
		query("drop table if exists copied"), query("create table copied(a int, b text)"),
		query("copy copied from stdin").readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("1\tone\n2\ttwo\n")}, &pgproto3.CopyData{Data: []byte("3\tthree\n")}, &pgproto3.CopyDone{}),
		query("select count(*) from copied"),
		query("copy copied from stdin").readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("4\tfour\n")}, &pgproto3.CopyFail{Message: "changed my mind"}),
		query("copy copied from stdin").readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("not a number\n")}, &pgproto3.CopyDone{}),
		query("select count(*) from copied"),
		messageTurn(parse("", "copy copied from stdin"), bind("", ""), execute("", 0), sync).readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("5\tfive\n")}, &pgproto3.CopyDone{}, sync),
		messageTurn(parse("", "copy copied from stdin"), bind("", ""), execute("", 0), sync).readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("oops\n")}, &pgproto3.CopyDone{}, sync),
		query("select * from copied order by a"),
		query("copy copied to stdout"), query("copy (select 1/0) to stdout"),
		messageTurn(parse("", "copy copied to stdout"), bind("", ""), execute("", 0), sync),
		messageTurn(parse("", "copy copied from stdin"), bind("", ""), execute("", 0), &pgproto3.CopyData{Data: []byte("7\tseven\n")}, &pgproto3.CopyDone{}, sync),
		messageTurn(parse("", "copy copied from stdin"), bind("", ""), execute("", 0), &pgproto3.CopyData{Data: []byte("oops\n")}, &pgproto3.CopyDone{}, sync),
		messageTurn(parse("", "copy copied from stdin"), bind("", ""), execute("", 0), &pgproto3.CopyFail{Message: "no"}, sync),
		messageTurn(parse("", "copy nowhere from stdin"), bind("", ""), execute("", 0), &pgproto3.CopyData{Data: []byte("8\teight\n")}, &pgproto3.CopyDone{}, sync),
		messageTurn(parse("", "select 1"), bind("", ""), execute("", 0), &pgproto3.CopyData{Data: []byte("stray")}, &pgproto3.CopyDone{}, execute("", 0), sync),
		query("copy copied from stdin; select count(*) from copied").readUntil("CopyInResponse"),
		messageTurn(&pgproto3.CopyData{Data: []byte("6\tsix\n")}, &pgproto3.CopyDone{}),
		query("drop table copied"),
	},
	"statements closed by SQL": {
		messageTurn(parse("d", "select 1"), sync), query("deallocate all"), messageTurn(bind("", "d"), execute("", 0), sync),
		messageTurn(parse("d", "select 2"), bind("", "d"), execute("", 0), sync), query("discard all"),
		messageTurn(bind("", "d"), execute("", 0), sync),
	},
	"writes": {
		query("drop table if exists written"), query("create table written(i int primary key)"),
		query("insert into written values (1)"), query("insert into written values (1)"),
		query("insert into written values (2) returning i"), query("with x as (delete from written returning i) select * from x order by i"),
		messageTurn(parse("w", "insert into written values ($1)"), bind("", "w", "7"), execute("", 0), sync),
		messageTurn(bind("", "w", "7"), execute("", 0), sync), messageTurn(bind("", "w", "8"), execute("", 0), bind("", "w", "9"), execute("", 0), sync),
		query("select count(*) from written"), query("vacuum written"),
		query("begin"), query("insert into written values (20)"), query("rollback"), query("select count(*) from written"),
		query("drop table written"),
	},
	"function call": {
		messageTurn(&pgproto3.FunctionCall{Function: 1610, ResultFormatCode: 1}).readUntil("ReadyForQuery"), // pi()
		messageTurn(&pgproto3.FunctionCall{Function: 0, ResultFormatCode: 0}),
	},
	"large": {
		query("select repeat('x', 3000000)"), query("select repeat('x', 100000) from generate_series(1, 20)"),
		messageTurn(parse("", "select length($1::text)"), bind("", "", strings.Repeat("y", 5<<20)), execute("", 0), sync),
		messageTurn(parse("l", "select length($1::text)"), sync), messageTurn(bind("", "l", strings.Repeat("y", 300<<10)), execute("", 0), sync),
		query("select length('" + strings.Repeat("z", 1<<20) + "')"),
		query("select length('" + strings.Repeat("z", 6<<20) + "')"),
		messageTurn(parse("", "select length('"+strings.Repeat("z", 33<<20)+"')"), bind("", ""), execute("", 0), sync),
		query("select 1"),
	},
	"wide": {
		query("select " + strings.TrimSuffix(strings.Repeat("1 as a_rather_long_column_name_for_the_description,", 1500), ",")),
	},
}

// exchange sends one turn and returns the response, one line per message.
func (r *rawClient) exchange(t turn) []string {
	r.t.Helper()
	b, before, sent := t.bytes(), r.sent, make(chan struct{})
	r.sent = sent
	go func() { // the write may block until the response is read; ends with the connection at the latest
		defer close(sent)
		if before != nil {
			<-before
		}
		_, _ = r.conn.Write(b)
	}()
	if t.pause > 0 {
		time.Sleep(t.pause)
		return nil
	}
	if t.until == "" {
		return r.untilReady()
	}
	return r.until(t.until)
}

// runConversation runs a conversation and returns all responses, each line prefixed with its turn's index.
func (r *rawClient) runConversation(turns []turn) []string {
	r.t.Helper()
	var lines []string
	for i, turn := range turns {
		for _, line := range r.exchange(turn) {
			lines = append(lines, fmt.Sprintf("%d %s", i, line))
		}
	}
	return lines
}

func TestSameAsDirect(t *testing.T) {
	t.Parallel()
	expectSameAsDirect(t, conversations)
}

// expectSameAsDirect compares the responses to the conversations on the leader with those through a
// proxy, once with a large pool and once with a single connection.
func expectSameAsDirect(t *testing.T, conversations map[string][]turn) {
	for _, one := range []bool{false, true} {
		p := startProxy(t, sharedCluster(t), func(s *settings) {
			s.session.Statements = 3 // so that statements are evicted all the time
			if one {
				s.pool.Size = 1
			}
		})
		p.awaitFollowers(t, 2)
		for name, turns := range conversations {
			t.Run(fmt.Sprintf("%s/one=%v", name, one), func(t *testing.T) {
				leader := sharedCluster(t).Nodes()[0].Addr()
				dialRaw(t, leader, nil).runConversation(turns) // a first run clears what earlier tests left
				want := dialRaw(t, leader, nil).runConversation(turns)
				got := p.dialRaw(t, nil).runConversation(turns)
				for i := range max(len(got), len(want)) {
					if a, b := lineAt(got, i), lineAt(want, i); a != b {
						t.Fatalf("line %d:\nproxy  %.300s\ndirect %.300s", i, a, b)
					}
				}
			})
		}
		if n := p.server.Stat().Panics; n > 0 {
			t.Errorf("%d panics", n)
		}
	}
}

// TestSameAsDirectByteByByte sends everything one byte at a time.
func TestSameAsDirectByteByByte(t *testing.T) {
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	for _, name := range []string{"named statements", "pipeline", "copy in"} {
		var want bytes.Buffer
		for _, line := range dialRaw(t, sharedCluster(t).Nodes()[0].Addr(), nil).runConversation(conversations[name]) {
			want.WriteString(line + "\n")
		}
		r := p.dialRaw(t, nil)
		var got bytes.Buffer
		for i, turn := range conversations[name] {
			b := turn.bytes()
			for j := range b {
				if _, err := r.conn.Write(b[j : j+1]); err != nil {
					t.Fatal(err)
				}
				if j%16 == 0 {
					time.Sleep(20 * time.Microsecond)
				}
			}
			until := turn.until
			if until == "" {
				until = "ReadyForQuery"
			}
			for _, line := range r.until(until) {
				fmt.Fprintf(&got, "%d %s\n", i, line)
			}
		}
		if got.String() != want.String() {
			t.Errorf("%s:\nproxy\n%s\ndirect\n%s", name, got.String(), want.String())
		}
	}
}

func lineAt(lines []string, i int) string {
	if i < len(lines) {
		return lines[i]
	}
	return "(nothing)"
}
