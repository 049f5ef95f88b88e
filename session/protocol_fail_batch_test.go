package session_test

import (
	"bytes"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestInputAfterFailedBeginDoesNotRun makes the proxy fail a request that others follow at once.
func TestInputAfterFailedBeginDoesNotRun(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t (v int)", func(s *settings) { s.pool.Size, s.pool.Wait = 1, 200*time.Millisecond })
	const serializable, insert = "begin isolation level serializable", "insert into t values (1)"
	holder, leader := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil)
	for name, x := range map[string]struct {
		requests []turn
		want     string
	}{
		"autosave":           {[]turn{autosaveTurn("begin", insert)}, "53300 I"},
		"only BEGIN":         {[]turn{query(serializable)}, "53300 I"},
		"Close before Query": {[]turn{messageTurn(&pgproto3.Close{ObjectType: 'S', Name: "s"}, &pgproto3.Query{String: insert})}, "53300 I"},
		"whole transaction":  {[]turn{pipelineTurn(serializable, insert, "commit"), query("select 1")}, "53300 I I"},
		"simple":             {[]turn{query(serializable), query(insert)}, "53300 25P02"},
		"extended":           {[]turn{pipelineTurn(serializable), pipelineTurn(insert)}, "53300 25P02"},
		"prepared first":     {[]turn{messageTurn(parse("b", serializable+", read write"), &pgproto3.Flush{}, bind("", "b"), execute("", 0), sync), query(insert)}, "53300 25P02"},
		"in one string":      {[]turn{query("begin; set local work_mem = '5MB'"), pipelineTurn(insert)}, "53300 25P02"},
		"with a statement":   {[]turn{pipelineTurn(serializable, insert), pipelineTurn(insert)}, "53300 25P02"},
	} {
		r := p.dialRaw(t, nil)
		holder.mustRun("begin", "select txid_current()")
		got := r.sendAtOnce(x.requests...)
		holder.mustRun("commit")
		if got != x.want {
			t.Errorf("%s: got %s, want %s", name, got, x.want)
		} else if strings.HasSuffix(got, "I") {
			r.expectRow("select 'next' from txid_current()", "next")
		} else if _, err := r.Receive(); err == nil {
			t.Errorf("%s: the session goes on", name)
		}
		leader.expectRow("with d as (delete from t returning v) select count(*) from d", "0")
	}
}

// TestConnLossBeforeQuerySkipsToSync loses the connection before the server has any message of a request with autosave.
func TestConnLossBeforeQuerySkipsToSync(t *testing.T) {
	t.Parallel()
	addr := startTCPRelay(t, sharedCluster(t).Leader().Addr(), func(client, up net.Conn) {
		go func() {
			copyWithFilter(up, client, func(b []byte) ([]byte, bool) {
				if bytes.Contains(b, []byte("/* lost */")) {
					return nil, true
				}
				return b, false
			})
			_ = client.Close()
		}()
		go func() { _, _ = io.Copy(client, up) }()
	})
	p := startProxy(t, nil, func(s *settings) { s.addresses = []string{addr} })
	p.awaitFollowers(t, 0)
	r := p.dialRaw(t, nil)
	if got := r.sendAtOnce(autosaveTurn("begin /* lost */", "select 'skipped'")); got != "08007 I" {
		t.Errorf("got %s", got)
	}
	r.expectRow("select 'next'", "next")
}

// autosaveTurn returns the first request of a transaction, as pgjdbc sends it with autosave.
func autosaveTurn(begin, sql string) turn {
	return messageTurn(slices.Concat(extendedMessages(begin), []pgproto3.FrontendMessage{&pgproto3.Query{String: "savepoint s"}},
		extendedMessages(sql), []pgproto3.FrontendMessage{sync})...)
}

// sendAtOnce sends requests in one write. It returns the SQLSTATEs and transaction statuses of the responses, up to a FATAL error.
func (r *rawClient) sendAtOnce(requests ...turn) string {
	r.t.Helper()
	var all []byte
	for _, request := range requests {
		all = append(all, request.bytes()...)
	}
	if _, err := r.conn.Write(all); err != nil {
		r.t.Fatal(err)
	}
	var got []string
	for left := len(requests); left > 0; {
		msg, err := r.Receive()
		if err != nil {
			r.t.Fatal(got, err)
		}
		switch m := msg.(type) {
		case *pgproto3.ErrorResponse:
			if got = append(got, m.Code); m.Severity == "FATAL" {
				left = 0
			}
		case *pgproto3.ReadyForQuery:
			got, left = append(got, string(m.TxStatus)), left-1
		}
	}
	return strings.Join(got, " ")
}
