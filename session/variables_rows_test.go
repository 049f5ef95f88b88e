package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// TestShowTokenCoversCommitInPipeline reads with the token in another session, while the follower replays nothing.
func TestShowTokenCoversCommitInPipeline(t *testing.T) {
	t.Parallel()
	const insert, show = "insert into t values (1)", "show lsnproxy.token"
	c, p := startWithSchema(t, 1, "create table t (v int)", nil)
	leader := dialRaw(t, c.Leader().Addr(), nil)
	reader := func(token string) *rawClient {
		return p.dialRaw(t, map[string]string{"options": "-c lsnproxy.consistency=session -c lsnproxy.wait=0 -c lsnproxy.token=" + token})
	}
	for _, delivery := range []string{"inline", "lazy", "off"} {
		for name, requests := range map[string][]turn{
			"commit":            {query("begin"), query(insert), pipelineTurn("commit", show)},
			"whole transaction": {pipelineTurn("begin", insert, "commit", show)},
			"chain":             {query("begin"), query(insert), pipelineTurn("commit and chain", show)},
			"second commit":     {pipelineTurn("begin", "commit", show, "begin", insert, "commit", show)},
			"named portal with a row limit": {query("begin"), query(insert), messageTurn(append(extendedMessages("commit"),
				parse("s", show), &pgproto3.Bind{DestinationPortal: "p", PreparedStatement: "s", ResultFormatCodes: []int16{1}}, execute("p", 1), sync)...)},
		} {
			writer := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.delivery=" + delivery})
			writer.mustRun(insert)
			older, before := writer.showVariable("token"), leader.firstRow("select count(*) from t")
			reader(older).expectOnFollower("select count(*) from t", before)

			resume := stopReplayFor(t, c.Followers()[0], time.Minute)
			var token string
			for _, request := range requests {
				for _, message := range writer.exchange(request) {
					if value, ok := strings.CutPrefix(message, "DataRow "); ok {
						token = value
					}
				}
			}
			if got, want := reader(token).firstRow("select count(*) from t"), leader.firstRow("select count(*) from t"); got != want || got == before {
				t.Errorf("%s, %s: token %q shows %s rows; the leader has %s, and had %s", delivery, name, token, got, want, before)
			}
			resume()
			_ = writer.conn.Close()
		}
	}
}

// TestReusedPortalKeepsItsRows binds another statement to a portal whose rows the proxy has replaced.
func TestReusedPortalKeepsItsRows(t *testing.T) {
	t.Parallel()
	r := startProxy(t, sharedCluster(t), nil).dialRaw(t, nil)
	for _, replaced := range []string{"show lsnproxy.token", "explain (lsnproxy) select 1"} {
		for _, length := range []int{1, 5 << 20} { // a long Bind is streamed
			r.mustRun("begin", "select txid_current()")
			r.exchange(pipelineTurn(replaced))
			got := r.exchange(messageTurn(parse("", "select left($1, 1)"),
				&pgproto3.Bind{Parameters: [][]byte{[]byte(strings.Repeat("x", length))}}, execute("", 0), sync))
			if all := strings.Join(got, "; "); !strings.Contains(all, "; DataRow x; CommandComplete") {
				t.Errorf("%d bytes after %s: %s", length, replaced, all)
			}
			r.mustRun("commit")
		}
		r.mustRun("begin", "select txid_current()")
		r.sendBatch(parse("", replaced), &pgproto3.Bind{DestinationPortal: "p"}, &pgproto3.Close{ObjectType: 'P', Name: "p"})
		r.mustRun("declare p cursor for select 'x'")
		if all := strings.Join(r.exchange(messageTurn(execute("p", 0), sync)), "; "); !strings.HasPrefix(all, "DataRow x; ") {
			t.Errorf("a cursor after %s: %s", replaced, all)
		}
		r.mustRun("commit")
	}
}

// TestCancelAfterShowTokenKeepsConn cancels a later statement of the pipeline. The server sends the row of the SHOW only then.
func TestCancelAfterShowTokenKeepsConn(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (v int)", nil)
	leader := dialRaw(t, c.Leader().Addr(), nil)
	var conns []*pgconn.PgConn
	for range 8 { // the health check for one client can be too early for the next
		conns = append(conns, p.connect(t, "").PgConn())
	}
	for range 10 {
		done := make(chan error, len(conns))
		for _, conn := range conns {
			var b pgconn.Batch
			for _, sql := range []string{"begin", "insert into t values (1)", "commit", "show lsnproxy.token", "select pg_sleep(60)"} {
				b.ExecParams(sql, nil, nil, nil, nil)
			}
			go func() { _, err := conn.ExecBatch(t.Context(), &b).ReadAll(); done <- err }()
		}
		eventually(t, "all clients sleep", func() bool {
			return leader.firstRow("select count(*) from pg_stat_activity where wait_event = 'PgSleep'") == "8"
		})
		for _, conn := range conns {
			go func() { _ = conn.CancelRequest(t.Context()) }() // an error shows as a pipeline that does not end
		}
		for range conns {
			if err := <-done; sqlState(err) != "57014" {
				t.Fatal(err)
			}
		}
	}
}

// TestShowKeepsPipelineAtomic has a SHOW in a part of a pipeline that the proxy forwards before the Sync.
func TestShowKeepsPipelineAtomic(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (v int)", withOneConnection)
	r, leader := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	insert, fail := extendedMessages("insert into t values (1)"), extendedMessages("select 1/0")
	flush, end := []pgproto3.FrontendMessage{&pgproto3.Flush{}}, []pgproto3.FrontendMessage{sync}
	for _, name := range []string{"node", "token", "wait"} {
		show := extendedMessages("show lsnproxy." + name)
		r.expectErrorAndStatus(messageTurn(slices.Concat(insert, show, flush, fail, end)...), "22012", "I")
		r.expectErrorAndStatus(messageTurn(slices.Concat(show, slices.Repeat(insert, 1500), fail, end)...), "22012", "I")
		r.mustRun("begin", "select txid_current()")
		r.expectErrorAndStatus(messageTurn(slices.Concat(fail, show, flush, extendedMessages("rollback"), insert, end)...), "22012", "E")
		r.mustRun("rollback")
		leader.expectRow("select count(*) from t", "0")
		p.dialRaw(t, nil).expectRow("select 'none' || coalesce(current_setting('lsnproxy."+name+"', true), '') from txid_current()", "none")
	}
}
