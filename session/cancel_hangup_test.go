package session_test

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// leave ends a client's side of its connection in one of the ways there are.
var leave = map[string]func(*raw){
	"closed":     func(r *raw) { _ = r.conn.Close() },
	"reset":      func(r *raw) { _ = r.conn.(*net.TCPConn).SetLinger(0); _ = r.conn.Close() },
	"said so":    func(r *raw) { r.Send(&pgproto3.Terminate{}); r.flush(); _ = r.conn.Close() },
	"pipelining": func(r *raw) { r.Send(&pgproto3.Query{String: "select pg_sleep(60)"}); r.flush(); _ = r.conn.Close() },
}

// TestClientGone: a client that is gone takes its statement with it, whatever that is waiting
// for, and somebody else has its connection and its locks at once.
func TestClientGone(t *testing.T) {
	p := startProxy(t, lent(t), func(s *settings) { s.pool.Limits.Size, s.pool.Limits.Wait = 1, 40*time.Second })
	p.awaitFollowers(t, 2)
	p.awaitDefinitions(t)
	leader := direct(t, lent(t).Nodes()[0])
	must(t, leader, "create table left_behind as select 1 as i")
	defer must(t, leader, "drop table left_behind")
	blocker := direct(t, lent(t).Nodes()[0])
	for name, statements := range map[string][]string{
		"read":          {"select pg_sleep(60)"},
		"transaction":   {"begin", "update left_behind set i = 2", "select pg_sleep(60)"},
		"copy out":      {"copy (select pg_sleep(60)) to stdout"},
		"copy in":       {"begin", "copy left_behind from stdin"},
		"copy blocked":  {"begin", "copy blocked from stdin"},
		"behind a lock": {"begin", "insert into blocked values (1)"},
	} {
		for how, leave := range leave {
			if how == "pipelining" && strings.HasPrefix(name, "copy") {
				continue // it would be the copy's
			}
			t.Run(name+" "+how, func(t *testing.T) {
				must(t, leader, "create table blocked(i int)")
				defer must(t, leader, "drop table blocked")
				must(t, blocker, "begin", "lock table blocked")
				defer must(t, blocker, "rollback")
				r := p.dialRaw(t, map[string]string{"application_name": "gone"})
				for i, sql := range statements {
					r.Send(&pgproto3.Query{String: sql})
					r.flush()
					if i < len(statements)-1 {
						r.untilReady()
					}
				}
				awaitActive(t, "gone")
				begun := time.Now()
				leave(r)
				must(t, p.connect(t, ""), "begin", "update left_behind set i = 3", "rollback")
				eventually(t, "no server works for nobody", func() bool { return active(t, "gone") == 0 })
				if took := time.Since(begun); took > 20*time.Second {
					t.Errorf("it took %v", took)
				}
			})
		}
	}
}

// active counts the statements of an application that run on any server.
func active(t testing.TB, app string) int {
	t.Helper()
	n := 0
	for _, node := range lent(t).Nodes() {
		c := direct(t, node)
		n += count(t, c, "select count(*) from pg_stat_activity where state = 'active' and application_name = '"+app+"'")
		_ = c.Close(t.Context())
	}
	return n
}

func awaitActive(t testing.TB, app string) {
	t.Helper()
	eventually(t, "a statement of "+app, func() bool { return active(t, app) > 0 })
}

// TestWriteOutlivesClient: what may last ends as without a proxy, though nobody hears of it, and
// somebody else has the place in the pool meanwhile.
func TestWriteOutlivesClient(t *testing.T) {
	p := startProxy(t, lent(t), func(s *settings) { s.pool.Limits.Size = 1 })
	p.awaitFollowers(t, 2)
	leader := direct(t, lent(t).Nodes()[0])
	must(t, leader, "create table outlives(i int)", "create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.3); return null; end'",
		"create constraint trigger slow after insert on outlives deferrable initially deferred for each row when (new.i > 100) execute function slow()")
	defer must(t, leader, "drop table outlives", "drop function slow")
	n := 0
	for name, statements := range map[string][]string{
		"write":    {"insert into outlives select %d from pg_sleep(0.3)"},
		"commit":   {"begin", "insert into outlives values (100 + %d)", "commit"},
		"together": {"begin; insert into outlives values (100 + %d); commit"},
	} {
		for how, leave := range leave {
			if how == "pipelining" {
				continue
			}
			for _, at := range []string{"once", "while it runs"} {
				n++
				t.Run(name+" "+how+" at "+at, func(t *testing.T) {
					before := count(t, leader, "select count(*) from outlives")
					r := p.dialRaw(t, map[string]string{"application_name": "outlived"})
					for i, sql := range statements {
						if strings.Contains(sql, "%") {
							sql = fmt.Sprintf(sql, n)
						}
						r.Send(&pgproto3.Query{String: sql})
						r.flush()
						if i < len(statements)-1 {
							r.untilReady()
						}
					}
					if at != "once" || how == "reset" { // which may overtake what was sent
						awaitActive(t, "outlived")
					}
					leave(r)
					must(t, p.connect(t, ""), "begin", "rollback")
					eventually(t, "the row", func() bool { return count(t, leader, "select count(*) from outlives") == before+1 })
				})
			}
		}
	}
}

// TestHalfClosed: a client that has nothing more to say may wait for its answer.
func TestHalfClosed(t *testing.T) {
	t.Parallel()
	p := startProxy(t, lent(t), nil)
	p.awaitFollowers(t, 2)
	for _, sql := range []string{"select pg_sleep(1)", "copy (select pg_sleep(1)) to stdout", "begin; select pg_sleep(1)"} {
		r := p.dialRaw(t, nil)
		r.Send(&pgproto3.Query{String: sql})
		r.Send(&pgproto3.Query{String: "select 'more'"})
		r.Send(&pgproto3.Terminate{})
		r.flush()
		pgtest.Must(t, r.conn.(*net.TCPConn).CloseWrite())
		r.untilReady()
		r.until("DataRow more")
		r.untilReady()
	}
}
