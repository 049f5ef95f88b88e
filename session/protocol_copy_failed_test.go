package session_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

const refusedCopySchema = `create table refused (n int); create table accepted (n int); create table log (n int);
	create function refuse() returns trigger language plpgsql as 'begin perform pg_sleep(0.1); raise exception ''no''; end';
	create trigger refuse before insert on refused execute function refuse()`

// A COPY that fails before it reads anything leaves both of libpq's Sync messages to the server, which answers each.
func TestCopyFailsBeforeItsData(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, refusedCopySchema, nil)
	r := p.dialRaw(t, nil)
	r.mustRun("listen pinned")
	for i := range 3 {
		got := r.sendBatch(parse("", "copy refused from stdin"), bind("", ""), execute("", 0), sync, &pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{})
		if !strings.Contains(strings.Join(got, " "), "ErrorResponse P0001") {
			t.Fatal(got)
		}
		value := "value " + strconv.Itoa(i)
		if got = r.exchange(query("select '" + value + "'")); len(got) == 1 { // the second ReadyForQuery, if the error came before the proxy had forwarded that Sync
			got = r.untilReady()
		}
		if !strings.Contains(strings.Join(got, " "), value) {
			t.Fatal(got)
		}
	}
}

// The server runs a statement that follows the data of such a COPY, because it has seen the first Sync. The proxy cannot know that,
// and may skip it. But it must not let it commit unreported. As a control, it runs after a COPY that succeeds.
func TestStatementAfterFailedCopy(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, refusedCopySchema, nil)
	r := p.dialRaw(t, nil)
	for _, table := range []string{"refused", "accepted"} {
		r.mustRun("delete from log", "delete from accepted")
		got := r.sendBatch(parse("", "copy "+table+" from stdin"), bind("", ""), execute("", 0), sync, &pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{},
			parse("", "insert into log values (1)"), bind("", ""), execute("", 0))
		r.Send(&pgproto3.Query{String: "select 'rows: ' || count(*) from log"})
		r.flush()
		response := strings.Join(slices.Concat(got, r.until("DataRow"), r.untilReady()), " ")
		if reported := strings.Contains(response, "INSERT 0 1"); reported != strings.Contains(response, "rows: 1") || table == "accepted" && !reported {
			t.Errorf("%s: %s", table, response)
		}
	}
}

// The server holds back the response to a COPY until a Flush, and the proxy holds back these messages until that response.
func TestCopyMessageAfterCopyDone(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, refusedCopySchema, nil)
	r := p.dialRaw(t, nil)
	for _, extra := range []pgproto3.FrontendMessage{&pgproto3.CopyDone{}, &pgproto3.CopyFail{Message: "late"}} {
		for _, m := range []pgproto3.FrontendMessage{parse("", "copy log from stdin"), bind("", ""), execute("", 0), &pgproto3.Flush{}} {
			r.Send(m)
		}
		r.flush()
		r.until("CopyInResponse")
		if got := strings.Join(r.sendBatch(&pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{}, extra), " "); !strings.Contains(got, "COPY 1") {
			t.Errorf("%T: %s", extra, got)
		}
	}
}

// The server answers both Sync messages while the proxy completes the CopyData for it.
func TestCopyFailsInTheMiddleOfAMessage(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, refusedCopySchema, nil)
	r := p.dialRaw(t, nil)
	r.mustRun("listen pinned")
	data, _ := (&pgproto3.CopyData{Data: []byte("1234\n")}).Encode(nil)
	for range 3 {
		for _, m := range []pgproto3.FrontendMessage{parse("", "copy refused from stdin"), bind("", ""), execute("", 0), sync, sync} {
			r.Send(m)
		}
		r.flush()
		r.until("CopyInResponse")
		_, err := r.conn.Write(data[:6])
		pgtest.Must(t, err)
		r.untilReady()
		_, err = r.conn.Write(data[6:])
		pgtest.Must(t, err)
		r.sendBatch(&pgproto3.CopyDone{})
		r.expectRow("select 'next'", "next")
	}
}
