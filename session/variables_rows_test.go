package session_test

import (
	"strings"
	"testing"
	"time"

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
	}
}
