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

// disconnectMethods holds the ways in which a client can disconnect.
var disconnectMethods = map[string]func(*rawClient){
	"closed":  func(r *rawClient) { _ = r.conn.Close() },
	"reset":   func(r *rawClient) { _ = r.conn.(*net.TCPConn).SetLinger(0); _ = r.conn.Close() },
	"said so": func(r *rawClient) { r.Send(&pgproto3.Terminate{}); r.flush(); _ = r.conn.Close() },
	"pipelining": func(r *rawClient) {
		r.Send(&pgproto3.Query{String: "select pg_sleep(60)"})
		r.flush()
		_ = r.conn.Close()
	},
}

// TestClientGone checks that a disconnected client's statement is cancelled, whatever it is waiting
// for, and that its pool slot and locks are freed promptly.
func TestClientGone(t *testing.T) {
	pgtest.Long(t)
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Limits.Size, s.pool.Limits.Wait = 1, 40*time.Second })
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	leader := connectDirect(t, sharedCluster(t).Nodes()[0])
	mustExec(t, leader, "create table left_behind as select 1 as i")
	defer mustExec(t, leader, "drop table left_behind")
	blocker := connectDirect(t, sharedCluster(t).Nodes()[0])
	for name, statements := range map[string][]string{
		"read":          {"select pg_sleep(60)"},
		"transaction":   {"begin", "update left_behind set i = 2", "select pg_sleep(60)"},
		"copy out":      {"copy (select pg_sleep(60)) to stdout"},
		"copy in":       {"begin", "copy left_behind from stdin"},
		"copy blocked":  {"begin", "copy blocked from stdin"},
		"behind a lock": {"begin", "insert into blocked values (1)"},
	} {
		for how, leave := range disconnectMethods {
			if how == "pipelining" && strings.HasPrefix(name, "copy") {
				continue // the pipelined Query would arrive inside the COPY
			}
			t.Run(name+" "+how, func(t *testing.T) {
				mustExec(t, leader, "create table blocked(i int)")
				defer mustExec(t, leader, "drop table blocked")
				mustExec(t, blocker, "begin", "lock table blocked")
				defer mustExec(t, blocker, "rollback")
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
				mustExec(t, p.connect(t, ""), "begin", "update left_behind set i = 3", "rollback")
				eventually(t, "the abandoned statement ends", func() bool { return countActiveStatements(t, "gone") == 0 })
				if took := time.Since(begun); took > 20*time.Second {
					t.Errorf("it took %v", took)
				}
			})
		}
	}
}

// countActiveStatements counts an application's running statements on all servers.
func countActiveStatements(t testing.TB, app string) int {
	t.Helper()
	n := 0
	for _, node := range sharedCluster(t).Nodes() {
		c := connectDirect(t, node)
		n += queryInt(t, c, "select count(*) from pg_stat_activity where state = 'active' and application_name = '"+app+"'")
		_ = c.Close(t.Context())
	}
	return n
}

func awaitActive(t testing.TB, app string) {
	t.Helper()
	eventually(t, "a statement of "+app, func() bool { return countActiveStatements(t, app) > 0 })
}

// TestWriteOutlivesClient checks that a statement that may commit finishes after its client
// disconnects, as without a proxy, and that another session then gets its pool slot.
func TestWriteOutlivesClient(t *testing.T) {
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Limits.Size = 1 })
	p.awaitFollowers(t, 2)
	leader := connectDirect(t, sharedCluster(t).Nodes()[0])
	// A statement waits for the test's lock, and then runs for long enough to be cancelled.
	const slowly = "from pg_advisory_xact_lock_shared(3301), pg_sleep(0.3)"
	mustExec(t, leader, "create table outlives(i int)", "create function slow() returns trigger language plpgsql as 'begin perform "+slowly+"; return null; end'",
		"create constraint trigger slow after insert on outlives deferrable initially deferred for each row when (new.i > 100) execute function slow()")
	defer mustExec(t, leader, "drop table outlives", "drop function slow")
	n := 0
	for name, statements := range map[string][]string{
		"write":    {"insert into outlives select %d " + slowly},
		"commit":   {"begin", "insert into outlives values (100 + %d)", "commit"},
		"together": {"begin; insert into outlives values (100 + %d); commit"},
	} {
		for how, leave := range disconnectMethods {
			if how == "pipelining" {
				continue
			}
			for _, at := range []string{"once", "while it runs"} {
				n++
				t.Run(name+" "+how+" at "+at, func(t *testing.T) {
					before := queryInt(t, leader, "select count(*) from outlives")
					mustExec(t, leader, "select pg_advisory_lock(3301)")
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
					if at != "once" || how == "reset" { // a TCP reset could discard the unread query
						awaitActive(t, "outlived")
					}
					leave(r)
					mustExec(t, leader, "select pg_advisory_unlock(3301)")
					mustExec(t, p.connect(t, ""), "begin", "rollback")
					eventually(t, "the row", func() bool { return queryInt(t, leader, "select count(*) from outlives") == before+1 })
				})
			}
		}
	}
}

// TestHalfClosed checks that a client that has half-closed its socket still gets its responses.
func TestHalfClosed(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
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
