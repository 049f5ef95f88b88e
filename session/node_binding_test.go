package session_test

import (
	"fmt"
	"slices"
	"strings"
	gosync "sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

func bindingValue(t *testing.T, conn *pgx.Conn, sql string) (value string, err error) {
	err = conn.QueryRow(pgtest.Soon(t), sql, pgx.QueryExecModeSimpleProtocol).Scan(&value)
	return value, err
}

// TestReplacedDatabase replaces a database directly on the leader, while sessions have pooled and held
// connections to it on a follower.
func TestReplacedDatabase(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	admin, follower := connectDirect(t, c.Leader()), c.Followers()[0]
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	const read = "SELECT body FROM notes"
	create := func(name, body string) {
		mustExec(t, admin, "CREATE DATABASE "+name)
		conn, err := pgx.Connect(pgtest.Soon(t), c.Leader().URL(name))
		pgtest.Must(t, err)
		mustExec(t, conn, "CREATE TABLE notes AS SELECT '"+body+"' AS body")
		pgtest.Must(t, conn.Close(t.Context()))
	}
	for i, x := range []struct {
		what, remove string
		paused       bool
	}{
		{"rename", "ALTER DATABASE %[1]s RENAME TO %[1]s_old", false},
		{"rename before replay", "ALTER DATABASE %[1]s RENAME TO %[1]s_old", true},
		{"drop before replay", "DROP DATABASE %s", true},
	} {
		name := fmt.Sprint("shop", i)
		create(name, "old")
		create(name+"_new", "new")
		pgtest.Must(t, c.WaitStreaming(pgtest.Soon(t)))
		pooled, held := p.connect(t, "dbname="+name), p.connect(t, "dbname="+name)
		mustExec(t, pooled, "SET lsnproxy.consistency = eventual")
		awaitFollower(t, pooled, read)
		mustExec(t, held, "SET lsnproxy.consistency = eventual", "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY", read)
		if !servedByFollower(t, held) {
			t.Fatalf("%s: the transaction is not on the follower", x.what)
		}
		control, err := pgx.Connect(pgtest.Soon(t), follower.URL(name))
		pgtest.Must(t, err)
		if x.paused {
			pgtest.Must(t, follower.PauseReplay(pgtest.Soon(t)))
		}
		p.pool.Vacate(0, name)
		mustExec(t, admin, fmt.Sprintf(x.remove, name), "ALTER DATABASE "+name+"_new RENAME TO "+name)
		if i == 0 { // a read that consults the leader's position notices the change by itself
			mustExec(t, pooled, "SET lsnproxy.consistency = "+placement.LevelStrong.String())
		} else { // so does any use of the leader
			mustExec(t, pooled, "SELECT pg_current_xact_id()")
		}
		eventually(t, x.what+": a read returns the new database", func() bool {
			got, err := bindingValue(t, pooled, read)
			if err != nil || got != "new" && i > 0 {
				t.Fatalf("%s: read %q, %v", x.what, got, err)
			}
			return got == "new"
		})
		if got, err := bindingValue(t, held, read); err == nil || !strings.Contains(err.Error(), "renamed or dropped") {
			t.Errorf("%s: the open transaction read %q, %v", x.what, got, err)
		}
		if got, err := bindingValue(t, control, read); got != "old" {
			t.Errorf("%s: a direct connection to the follower read %q, %v", x.what, got, err)
		}
		pgtest.Must(t, control.Close(t.Context()))
		pgtest.Must(t, follower.ResumeReplay(pgtest.Soon(t)))
		awaitFollower(t, pooled, read)
		if got, err := bindingValue(t, pooled, read); got != "new" {
			t.Errorf("%s: after replay, read %q, %v", x.what, got, err)
		}
	}
}

// TestDatabaseThatReturns checks that the catalog is loaded again, without a new login, after a database's
// name was missing for a while.
func TestDatabaseThatReturns(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "CREATE DATABASE shop", nil)
	admin, conn := connectDirect(t, c.Leader()), p.connect(t, "dbname=shop")
	awaitFollower(t, conn, "SELECT FROM pg_class LIMIT 1")
	mustExec(t, admin, "CREATE DATABASE shop_new")
	eventually(t, "the database is renamed", func() bool {
		p.pool.Vacate(0, "shop")
		_, err := admin.Exec(t.Context(), "ALTER DATABASE shop RENAME TO shop_old")
		return err == nil
	})
	eventually(t, "the catalog is discarded", func() bool { return !p.server.HasCatalog("shop") })
	time.Sleep(2 * time.Second) // a load must find the database missing, which nothing reports
	mustExec(t, admin, "ALTER DATABASE shop_new RENAME TO shop")
	eventually(t, "the catalog is loaded", func() bool { return p.server.HasCatalog("shop") })
}

// TestReadOnlySessionsAfterPromotion promotes the follower of read-only sessions between two health
// checks. Some sessions hold their connection, and others try to write all the time.
func TestReadOnlySessionsAfterPromotion(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	mustExec(t, connectDirect(t, c.Leader()), "CREATE TABLE t (who text)")
	direct := connectDirect(t, c.Followers()[0])
	eventually(t, "the table is replayed", func() bool { _, err := direct.Exec(t.Context(), "TABLE t"); return err == nil })
	p := startProxy(t, c, func(s *settings) {
		s.watch.Interval, s.session.LeaderWait = 2*time.Second, 100*time.Millisecond
		s.session.Policy.Level = placement.LevelEventual
		s.session.PolicyOf = func(string, string) session.Policy {
			return session.Policy{ReadOnly: true}
		}
	})
	p.awaitFollowers(t, 1)
	r := p.dialRaw(t, nil) // the guard must not keep DISCARD ALL from being the first statement
	if got := r.exchange(rawTurn(runExtended("DISCARD ALL", "SELECT 1"), wireBytes(sync))); !slices.Contains(got, "DataRow 1") {
		t.Errorf("a pipeline that begins with DISCARD ALL: %q", got)
	}
	var writes []func()
	for _, x := range [][]string{
		{"SELECT 1", "INSERT INTO t VALUES ('pooled')"},
		{"SELECT pg_advisory_lock(1)", "INSERT INTO t VALUES ('pinned')"},
		{"SELECT pg_advisory_lock(2)", "BEGIN READ WRITE; INSERT INTO t VALUES ('read write'); COMMIT"},
		{"BEGIN", "COMMIT; INSERT INTO t VALUES ('after commit')"},
		{"BEGIN", "SET TRANSACTION READ WRITE", "INSERT INTO t VALUES ('same transaction')", "COMMIT"},
	} {
		conn := p.connect(t, "")
		mustExec(t, conn, x[0])
		writes = append(writes, func() {
			for _, sql := range x[1:] {
				_, _ = conn.Exec(pgtest.Soon(t), sql)
			}
		})
	}
	for who, first := range map[string][]byte{
		"after Flush":      slices.Concat(runExtended("SELECT 1"), wireBytes(&pgproto3.Flush{})),
		"after many reads": slices.Repeat(runExtended("SELECT 1"), 1500),
	} {
		r := p.dialRaw(t, nil)
		r.mustRun("SELECT pg_advisory_lock_shared(3)")
		writes = append(writes, func() {
			_, _ = r.conn.Write(slices.Concat(first, runExtended("INSERT INTO t VALUES ('"+who+"')"), wireBytes(sync)))
			for {
				if msg, err := r.Receive(); err != nil || strings.HasPrefix(formatMessage(msg), "ReadyForQuery") {
					return
				}
			}
		})
	}
	open := p.dialRaw(t, nil) // its batch stays open until a health check has shown the promotion
	open.mustRun("BEGIN", "SELECT 1")
	open.exchange(rawTurn(runExtended("COMMIT"), wireBytes(&pgproto3.Flush{})).readUntil("CommandComplete"))
	var running gosync.WaitGroup
	promoted := make(chan struct{})
	modes := []pgx.QueryExecMode{pgx.QueryExecModeExec}
	if guarded, _ := bindingValue(t, direct, "SELECT (current_setting('server_version_num')::int < 180000)::text"); guarded == "true" {
		modes = append(modes, pgx.QueryExecModeSimpleProtocol) // see queueReadOnlyGuard
	}
	for i := range 6 {
		conn, mode := p.connect(t, ""), modes[i%len(modes)]
		mustExec(t, conn, "SET default_transaction_read_only = off")
		running.Go(func() {
			for {
				select {
				case <-promoted:
					return
				default:
					_, _ = conn.Exec(t.Context(), "INSERT INTO t VALUES ($1)", mode, "in flight")
				}
			}
		})
	}
	err := c.Followers()[0].Promote(pgtest.Soon(t))
	close(promoted)
	pgtest.Must(t, err)
	for _, write := range writes {
		running.Go(write)
	}
	running.Wait()
	eventually(t, "the promotion is seen", func() bool { return p.board.View().Nodes[1].Role == topology.RoleLeader })
	open.exchange(rawTurn(runExtended("INSERT INTO t VALUES ('open batch')"), wireBytes(sync)))
	mustExec(t, direct, "INSERT INTO t VALUES ('direct')")
	if got, err := bindingValue(t, direct, "SELECT string_agg(DISTINCT who, ', ') FROM t"); got != "direct" {
		t.Errorf("the promoted server has the rows %q, %v", got, err)
	}
}
