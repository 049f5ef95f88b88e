package session_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// A COPY that fails before it reads anything leaves both of libpq's Sync messages to the server, which answers each.
func TestCopyFailsBeforeItsData(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `create table refused (n int);
		create function refuse() returns trigger language plpgsql as 'begin perform pg_sleep(0.1); raise exception ''no''; end';
		create trigger refuse before insert on refused execute function refuse()`, nil)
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
