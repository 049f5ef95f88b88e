package session_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	stdsync "sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/session"
)

// roundTrip sends the messages and returns the response, one message per line.
func (r *rawClient) roundTrip(messages ...[]pgproto3.FrontendMessage) string {
	r.t.Helper()
	for _, m := range slices.Concat(messages...) {
		r.Send(m)
	}
	r.flush()
	return strings.Join(r.untilReady(), "\n")
}

func asQuery(sql string) []pgproto3.FrontendMessage {
	return []pgproto3.FrontendMessage{&pgproto3.Query{String: sql}}
}

func asUnnamed(sql string) []pgproto3.FrontendMessage {
	return append([]pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}}, asBind("")...)
}

func asBind(name string, values ...[]byte) []pgproto3.FrontendMessage {
	return []pgproto3.FrontendMessage{&pgproto3.Bind{PreparedStatement: name, Parameters: values}, &pgproto3.Execute{}}
}

func asPrepare(name, sql string) []pgproto3.FrontendMessage {
	return []pgproto3.FrontendMessage{&pgproto3.Parse{Name: name, Query: sql}, &pgproto3.Sync{}}
}

var asSync = []pgproto3.FrontendMessage{&pgproto3.Sync{}}

// queryStat returns the statistics of a normalized text, or the zero value.
func (p *proxy) queryStat(text string) session.QueryStat {
	for _, q := range p.server.Queries() {
		if q.Text == text {
			return q
		}
	}
	return session.QueryStat{}
}

// sharedLog is a log destination that a test can read while the proxy writes it.
type sharedLog struct {
	mu   stdsync.Mutex
	text bytes.Buffer
}

func (l *sharedLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *sharedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func TestQueriesCountEveryPath(t *testing.T) {
	var log sharedLog
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Log, s.session.Logging.SlowQueries = slog.New(slog.NewTextHandler(&log, nil)), time.Nanosecond
	})
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	p.awaitCatalog(t)
	const text = "select ? as counted"
	r.roundTrip(asPrepare("s", "SELECT $1 AS counted"))
	want := uint64(0)
	for name, request := range map[string][]pgproto3.FrontendMessage{
		"simple":  asQuery("SELECT 'secret' AS counted"),
		"unnamed": slices.Concat(asUnnamed("SELECT 'secret' AS counted"), asSync),
		"named":   slices.Concat(asBind("s", []byte("secret")), asSync),
	} {
		before := p.server.Stat().Shortcuts
		eventually(t, name+" on the shortcut", func() bool {
			r.roundTrip(request)
			want++
			return p.server.Stat().Shortcuts > before
		})
	}
	if q := p.queryStat(text); q.Count != want || q.OnFollowers == 0 || q.Errors != 0 || q.P99 <= 0 || q.Total < q.P99 {
		t.Errorf("after %d reads: %+v", want, q)
	}

	// A pipeline counts up to its first error.
	r.roundTrip(asBind("s", nil), asUnnamed("SELECT $$secret$$ AS counted"), asUnnamed("SELECT 1 / 0"), asBind("s", nil), asUnnamed("SELECT secret"), asSync)
	if q, failed := p.queryStat(text), p.queryStat("select ? / ?"); q.Count != want+2 || q.Errors != 0 || failed.Count != 1 || failed.Errors != 1 {
		t.Errorf("after %d reads and a pipeline: %+v and %+v", want, q, failed)
	}

	invalid := []string{"SELECT 'secret", "SELECT 'it's a secret, isn't it'", `SELECT "secret"`, "secret", "ALTER ROLE nobody PASSWORD 'secret'"}
	for _, sql := range invalid {
		r.roundTrip(asQuery(sql))
		r.roundTrip(asUnnamed(sql), asSync)
	}
	r.roundTrip(asQuery("SET standard_conforming_strings = off"))
	r.roundTrip(asPrepare("old", `SELECT 'a\', secret, \''`))
	r.roundTrip(asQuery("SET standard_conforming_strings = on"))
	r.roundTrip(asBind("old"), asSync)
	r.roundTrip(asQuery("")) // the previous request is counted by now
	if q := p.queryStat("(invalid or unreadable statements)"); q.Errors != uint64(2*len(invalid)) || q.Fingerprint != "" {
		t.Errorf("invalid statements: %+v", q)
	}
	if all := fmt.Sprint(p.server.Queries()) + log.String(); strings.Contains(all, "secret") {
		t.Errorf("a value is listed or logged:\n%s", all)
	}
	if line := fmt.Sprintf("fingerprint=%s query=%q", p.queryStat(text).Fingerprint, text); !strings.Contains(log.String(), line) {
		t.Errorf("the log lacks %s:\n%s", line, &log)
	}
}

func TestQueriesNameTheCause(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	r.roundTrip(asQuery(`CREATE FUNCTION cause_tenant() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
		CREATE VIEW cause_view AS SELECT cause_tenant()`))
	defer r.roundTrip(asQuery("DROP FUNCTION cause_tenant CASCADE"))
	const read, cause, remedy = "select * from cause_view", "view cause_view uses volatile function cause_tenant", "ALTER FUNCTION cause_tenant STABLE"
	eventually(t, "the cause in lsnproxy.route", func() bool {
		r.roundTrip(asQuery(read))
		return strings.Contains(r.roundTrip(asQuery("EXPLAIN (LSNPROXY) "+read)), "cause: "+cause)
	})
	conn := p.connect(t, "")
	writes := p.server.Stat().Writes
	var shown string
	if _, err := conn.Exec(t.Context(), read+" WHERE $1", true); err != nil {
		t.Fatal(err)
	}
	if got := p.server.Stat().Writes; !slices.Equal(got, writes) {
		t.Errorf("the read has changed the number of writes from %v to %v", writes, got)
	}
	if err := conn.QueryRow(t.Context(), "SHOW lsnproxy.route").Scan(&shown); err != nil || !strings.Contains(shown, "cause: "+cause+"\nremedy: "+remedy) {
		t.Errorf("lsnproxy.route is %q, %v", shown, err)
	}
	r.roundTrip(asQuery(read)) // the earlier reads may predate the catalog that has the view
	if q := p.queryStat(read); q.Reason != cause || !strings.HasPrefix(q.Remedy, remedy) || q.OnFollowers != 0 {
		t.Errorf("%+v", q)
	}
	r.roundTrip(asQuery(remedy))
	eventually(t, "the remedy to work", func() bool {
		r.roundTrip(asQuery(read))
		q := p.queryStat(read)
		return q.OnFollowers > 0 && q.Remedy == ""
	})
}

func TestQueriesInDryRun(t *testing.T) {
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.session.Policy.Advise = true })
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	eventually(t, "a read that would run on a follower", func() bool {
		r.roundTrip(asQuery("SELECT txid_current()"))
		r.roundTrip(asQuery("SELECT 1"))
		return p.queryStat("select ?").DryRunFollowers > 0
	})
	read, write := p.queryStat("select ?"), p.queryStat("select txid_current()")
	if read.OnFollowers != 0 || read.DryRun != read.Count || write.DryRun == 0 || write.DryRunFollowers != 0 {
		t.Errorf("read %+v, write %+v", read, write)
	}
}

func TestBlockedStatement(t *testing.T) {
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	p.awaitCatalog(t)
	const sql, refused = "SELECT 7 AS blocked", "ErrorResponse 42501 statement is blocked by the administrator\nReadyForQuery "
	expect := func(suffix string, messages ...[]pgproto3.FrontendMessage) {
		t.Helper()
		if got := r.roundTrip(messages...); !strings.HasSuffix(got, suffix) {
			t.Fatalf("got:\n%s\nwant it to end with:\n%s", got, suffix)
		}
	}
	r.roundTrip(asPrepare("s", "select $1 as blocked"))
	eventually(t, "the shortcut", func() bool {
		r.roundTrip(asQuery(sql))
		r.roundTrip(asBind("s", nil), asSync)
		return p.server.Stat().Shortcuts >= 4
	})
	before := p.queryStat("select ? as blocked")
	if err := p.server.SetBlocked([]string{before.Fingerprint, route.FingerprintOf([]byte("ROLLBACK"), true).String()}); err != nil {
		t.Fatal(err)
	}
	if err := p.server.SetBlocked([]string{"invalid"}); err == nil {
		t.Error("SetBlocked accepts an invalid fingerprint")
	}
	other, flush := asUnnamed("SELECT 1"), []pgproto3.FrontendMessage{&pgproto3.Flush{}}
	requests := [][]pgproto3.FrontendMessage{
		asQuery(sql),
		asQuery("SELECT 1; /* ; */ " + sql + "; SELECT 2"),
		slices.Concat(asUnnamed(sql), asSync),
		slices.Concat(asBind("s", nil), asSync),
		slices.Concat(asBind("s", nil), flush, other, asSync),
		slices.Concat(asBind("s", bytes.Repeat([]byte("x"), 1<<20)), asSync),
		slices.Concat(other, asBind("s", nil), other, asSync),
		slices.Concat(other, flush, asUnnamed(sql), asSync),
		slices.Concat(other, asQuery(sql)),
	}
	for _, request := range requests {
		expect(refused+"I", request)
		for _, begin := range [][]string{{"BEGIN"}, {"BEGIN", "SELECT txid_current()"}, {"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY", "SELECT 1"}} {
			for _, sql := range append(begin, "SAVEPOINT a") {
				expect("ReadyForQuery T", asQuery(sql))
			}
			expect(refused+"E", request)
			expect("ReadyForQuery T", asQuery("ROLLBACK TO a"))
			expect("SELECT 1\nReadyForQuery T", other, asSync)
			expect("ROLLBACK\nReadyForQuery I", asQuery("ROLLBACK"))
		}
	}
	expect("SELECT 1\nParseComplete\n"+refused+"I", other, asUnnamed(sql), asSync) // the error belongs to the second statement

	// After PREPARE, the connection knows the statements by the client's names.
	expect("ReadyForQuery I", asQuery("PREPARE q AS SELECT 1"))
	for _, request := range requests {
		expect(refused+"I", request)
	}
	if after := p.queryStat(before.Text); after.Count != before.Count {
		t.Errorf("the blocked statement ran %d times", after.Count-before.Count)
	}
	if err := p.server.SetBlocked(nil); err != nil {
		t.Fatal(err)
	}
	expect("SELECT 1\nReadyForQuery I", asBind("s", nil), asSync)
}
