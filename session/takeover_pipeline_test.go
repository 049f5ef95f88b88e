package session_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// encodeMessages returns the messages as a client sends them.
func encodeMessages(t testing.TB, messages ...pgproto3.FrontendMessage) (data []byte) {
	t.Helper()
	for _, m := range messages {
		var err error
		if data, err = m.Encode(data); err != nil {
			t.Fatal(err)
		}
	}
	return data
}

// pipelineCase is input that a client sends while an earlier statement still runs.
type pipelineCase struct {
	name    string
	input   []byte
	split   int // offset from which the input is sent only after the take-over; 0: all is sent before
	batches int
}

func pipelineCases(t testing.TB) []pipelineCase {
	query := func(sql string) pgproto3.FrontendMessage { return &pgproto3.Query{String: sql} }
	run := func(name, value string) []byte {
		return encodeMessages(t, &pgproto3.Bind{PreparedStatement: name, Parameters: [][]byte{[]byte(value)}}, &pgproto3.Execute{}, &pgproto3.Sync{})
	}
	const insert = "insert into piped values ($1) returning length(v), md5(v)"
	simple := encodeMessages(t, query("insert into piped values ('a') returning v"), query("select 'b'"), query("select 1/0"), query("select 'c'"))
	unnamed := append(encodeMessages(t, &pgproto3.Parse{Query: insert}), run("", "a")...)
	unnamed = append(unnamed, run("", "b")...)
	named := slices.Concat(run("earlier", "a"), encodeMessages(t, &pgproto3.Parse{Name: "later", Query: insert}), run("later", "b"), run("earlier", "c"))
	copyIn := encodeMessages(t, query("copy piped from stdin"), &pgproto3.CopyData{Data: []byte("a\nb")}, &pgproto3.CopyData{Data: []byte("c\n")},
		&pgproto3.CopyDone{}, query("copy (select * from piped order by 1) to stdout"))
	var many []byte
	for i := range 100 {
		many = append(many, run("earlier", strings.Repeat("x", 1000+i))...)
	}
	long := run("earlier", strings.Repeat("\x01", 600<<10))
	const syncSize = 5
	return []pipelineCase{
		{name: "simple", input: simple, batches: 4},
		{name: "unnamed", input: unnamed, batches: 2},
		{name: "named", input: named, batches: 3},
		{name: "transaction", input: encodeMessages(t, query("begin"), query("insert into piped values ('a')"), query("commit")), batches: 3},
		{name: "split in a header", input: simple, split: 3, batches: 4},
		{name: "split in a message", input: unnamed, split: 20, batches: 2},
		{name: "split before Sync", input: run("earlier", "a"), split: len(run("earlier", "a")) - syncSize, batches: 1},
		{name: "copy", input: copyIn, batches: 2},
		{name: "split in copy data", input: copyIn, split: 34, batches: 2},
		{name: "many batches", input: many, batches: 100},
		{name: "long message", input: long, batches: 1},
	}
}

// runPipeline sends the case's input after a statement that waits for a lock, calls whileBlocked,
// releases the lock, calls afterwards, and returns all responses and the rows that were written.
func runPipeline(t *testing.T, addr string, c pipelineCase, whileBlocked, afterwards func()) []string {
	t.Helper()
	control := dialRaw(t, sharedCluster(t).Leader().Addr(), nil)
	ask := func(sql string) []string {
		control.Send(&pgproto3.Query{String: sql})
		control.flush()
		return control.untilReady()
	}
	ask("set client_min_messages = error; create table if not exists piped (v text); truncate piped")

	client := dialRaw(t, addr, nil)
	client.Send(&pgproto3.Parse{Name: "earlier", Query: "insert into piped values ($1) returning length(v), md5(v)"})
	client.Send(&pgproto3.Sync{})
	client.flush()
	client.untilReady()
	ask("begin; lock piped")

	// The padding makes the proxy enlarge its input buffer, so it reads more ahead than a usual one holds.
	first := encodeMessages(t, &pgproto3.Query{String: "delete from piped -- " + strings.Repeat("x", 70<<10)})
	now, later := c.input, []byte(nil)
	if c.split > 0 {
		now, later = c.input[:c.split], c.input[c.split:]
	}
	written := make(chan error, 1)
	go func() { // ends when the input has been read or the test closes the connection
		_, err := client.conn.Write(append(first, now...))
		written <- err
	}()
	eventually(t, "the first statement waits", func() bool {
		return slices.Contains(ask("select count(*) from pg_locks where not granted and relation = 'piped'::regclass"), "DataRow 1")
	})
	whileBlocked()
	ask("commit")
	responses := client.untilReady()
	afterwards()
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	if _, err := client.conn.Write(slices.Concat(later, encodeMessages(t, &pgproto3.Query{String: "select 'last'"}))); err != nil {
		t.Fatal(err)
	}
	for range c.batches + 1 {
		responses = append(responses, client.untilReady()...)
	}
	return append(responses, ask("select count(*), md5(string_agg(v, ',' order by v)) from piped")...)
}

// startPipelineProxies starts two proxies. The first has looked up the table of runPipeline: until it
// has, a write to that table pins the session, which is then not handed over.
func startPipelineProxies(t *testing.T) (old, next *proxy) {
	old, next = startProxy(t, sharedCluster(t), nil), startProxy(t, sharedCluster(t), nil)
	old.awaitFollowers(t, 2)
	next.awaitFollowers(t, 2)
	conn := old.connect(t, "")
	awaitFollower(t, conn, "select from piped")
	eventually(t, "a write does not pin", func() bool {
		mustExec(t, conn, "delete from piped")
		return show(t, conn, "pinned") == ""
	})
	_ = conn.Close(t.Context())
	awaitClients(t, old, next, 0, 0)
	return old, next
}

// splitStateInput splits a session's state into the client's unprocessed input and the other fields.
func splitStateInput(t testing.TB, state []byte) (input []byte, others map[string]json.RawMessage) {
	if err := json.Unmarshal(state, &others); err != nil {
		t.Error(err)
	}
	if coded := others["input"]; coded != nil {
		if err := json.Unmarshal(coded, &input); err != nil {
			t.Error(err)
		}
	}
	delete(others, "input")
	return input, others
}

// TestHandOverKeepsPipelinedInput checks that input which the old proxy has read and not processed
// is executed exactly once, in order, with the same responses as on a direct connection.
func TestHandOverKeepsPipelinedInput(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	cluster := sharedCluster(t)
	for _, c := range pipelineCases(t) {
		t.Run(c.name, func(t *testing.T) {
			want := runPipeline(t, cluster.Leader().Addr(), c, func() {}, func() {})
			old, next := startPipelineProxies(t)
			carried := make(chan int, 1)
			measure := func(state []byte) []byte {
				input, _ := splitStateInput(t, state)
				carried <- len(input)
				return state
			}
			got := runPipeline(t, old.addr, c, func() { old.handOver(t, next, measure) }, func() { awaitClients(t, old, next, 0, 1) })
			awaitClients(t, old, next, 0, 1)
			if !slices.Equal(got, want) {
				t.Errorf("through the take-over:\n%q\ndirectly:\n%q", got, want)
			}
			if <-carried == 0 {
				t.Error("no input was handed over, so the case proves nothing")
			}
		})
	}
}

// TestHandOverInputAcrossVersions covers both directions between this version and the first release,
// which sends the input in the field "unread" and refuses the field "input".
func TestHandOverInputAcrossVersions(t *testing.T) {
	t.Parallel()
	cluster := sharedCluster(t)
	c := pipelineCases(t)[0]
	want := runPipeline(t, cluster.Leader().Addr(), c, func() {}, func() {})
	for name, translate := range map[string]func(state []byte) []byte{
		"from the first release": func(state []byte) []byte {
			input, fields := splitStateInput(t, state)
			var characters []rune
			for _, b := range input {
				characters = append(characters, rune(b))
			}
			fields["unread"], _ = json.Marshal(string(characters))
			state, _ = json.Marshal(fields)
			return state
		},
		"to the first release": func(state []byte) []byte {
			if bytes.Contains(state, []byte(`"unread"`)) {
				t.Error("the first release would lose this input")
			}
			return bytes.Replace(state, []byte(`"input"`), []byte(`"unknown"`), 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			old, next := startPipelineProxies(t)
			got := runPipeline(t, old.addr, c, func() { old.handOver(t, next, translate) }, func() { awaitClients(t, old, next, 0, 1) })
			if !slices.Equal(got, want) {
				t.Errorf("through the take-over:\n%q\ndirectly:\n%q", got, want)
			}
		})
	}
}

// TestHandOverOfPinnedPipeline checks that a session which a pipelined statement pins stays with its
// server connection, and moves with the rest of its input after a later statement has unpinned it.
func TestHandOverOfPinnedPipeline(t *testing.T) {
	t.Parallel()
	old, next := startProxy(t, sharedCluster(t), nil), startProxy(t, sharedCluster(t), nil)
	old.awaitFollowers(t, 2)
	next.awaitFollowers(t, 2)
	client := old.dialRaw(t, nil)
	client.Send(&pgproto3.Query{String: "create temporary table own as select 7 as i"})
	client.flush()
	client.untilReady()
	old.handOver(t, next, nil)
	statements := []string{"select i from own", "select i + 1 from own", "discard temp", "select 9", "select 10"}
	for _, sql := range statements {
		client.Send(&pgproto3.Query{String: sql})
	}
	client.flush()
	var got []string
	for range statements {
		got = append(got, client.untilReady()...)
	}
	got = slices.DeleteFunc(got, func(line string) bool {
		return !strings.HasPrefix(line, "DataRow") && !strings.HasPrefix(line, "Error")
	})
	if want := "[DataRow 7 DataRow 8 DataRow 9 DataRow 10]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
	awaitClients(t, old, next, 0, 1)
}

// TestCancelOfHandedOverInput checks that a statement which the old proxy read and the new one runs
// can be cancelled, and that the statement after it still runs.
func TestCancelOfHandedOverInput(t *testing.T) {
	t.Parallel()
	old, next := startProxy(t, sharedCluster(t), nil), startProxy(t, sharedCluster(t), nil)
	old.awaitFollowers(t, 2)
	next.awaitFollowers(t, 2)
	conn := old.connect(t, "").PgConn()
	if err := conn.Exec(t.Context(), "begin").Close(); err != nil {
		t.Fatal(err)
	}
	old.handOver(t, next, nil)
	client := &rawClient{t: t, Frontend: conn.Frontend(), conn: conn.Conn()}
	for _, sql := range []string{"commit", "do 'begin raise notice ''running''; perform pg_sleep(60); end'", "select 'after'"} {
		client.Send(&pgproto3.Query{String: sql})
	}
	client.flush()
	client.untilReady()
	awaitClients(t, old, next, 0, 1)
	client.until("NoticeResponse running")
	if !next.server.Cancel(encodeMessages(t, &pgproto3.CancelRequest{ProcessID: conn.PID(), SecretKey: conn.SecretKey()})) {
		t.Fatal("the key is not known")
	}
	if got := fmt.Sprint(client.untilReady(), client.untilReady()); !strings.Contains(got, "57014") || !strings.Contains(got, "DataRow after") {
		t.Errorf("got %s", got)
	}
}
