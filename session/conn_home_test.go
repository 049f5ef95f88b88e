package session_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// backendPID returns the result of pg_backend_pid() on c.
func backendPID(t *testing.T, c *pgx.Conn) uint32 {
	t.Helper()
	var pid uint32
	if err := c.QueryRow(t.Context(), "select pg_backend_pid()").Scan(&pid); err != nil {
		t.Fatal(err)
	}
	return pid
}

// TestProcessID checks that while the pool has room, the process ID that a client receives at login
// matches pg_backend_pid(), whatever other clients do.
func TestProcessID(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Limits.Size = 4 })
	p.awaitFollowers(t, 2)
	var all []*pgx.Conn
	for range 4 {
		all = append(all, p.connect(t, ""))
	}
	for range 3 {
		for _, c := range all { // the connections are released in this order
			mustExec(t, c, "begin", "select 1 from pg_class for update limit 1", "rollback")
		}
	}
	seen := make(map[uint32]bool)
	for i, a := range slices.Backward(all) {
		told := a.PgConn().PID()
		if got := backendPID(t, a); got != told || seen[got] {
			t.Errorf("session %d was told %d, and is %d", i, told, got)
		}
		seen[told] = true
	}
}

// TestOwnNotifications checks that a listener can identify the sender of a notification, including
// itself, by the process ID.
func TestOwnNotifications(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	listener, other := p.connect(t, ""), p.connect(t, "")
	mustExec(t, listener, "listen homes")
	for _, sender := range []*pgx.Conn{listener, other, listener} {
		mustExec(t, sender, "notify homes")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		n, err := listener.WaitForNotification(ctx)
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		if n.PID != sender.PgConn().PID() {
			t.Errorf("notified by %d, sent by %d", n.PID, sender.PgConn().PID())
		}
	}
}

// TestTerminatedByAnother checks that terminating or cancelling a client's process ID affects that
// client, idle or not, and no other client.
func TestTerminatedByAnother(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	killer, idle, bystander := p.connect(t, ""), p.dialRaw(t, nil), p.connect(t, "")
	pid := idle.exchange(query("select pg_backend_pid()"))[1][len("DataRow "):]
	idle.exchange(query("discard all"))
	mustExec(t, killer, "select pg_terminate_backend("+pid+")")
	idle.until("ErrorResponse 57P01")
	mustExec(t, bystander, "select 1", "create temp table here(i int)")

	busy := p.connect(t, "")
	done := make(chan error, 1)
	go func() { // ends with the statement
		_, err := busy.Exec(context.Background(), "select pg_sleep(30) from pg_class for update limit 1")
		done <- err
	}()
	told := strconv.Itoa(int(busy.PgConn().PID()))
	eventually(t, "a cancelled statement", func() bool {
		var ok bool
		sql := "select pg_cancel_backend(pid) from pg_stat_activity where state = 'active' and pid = " + told
		return killer.QueryRow(t.Context(), sql).Scan(&ok) == nil && ok
	})
	if err := <-done; sqlState(err) != "57014" {
		t.Errorf("cancelled by another: %v", err)
	}
}

// TestSyntheticProcessID checks that a client without a home connection receives a unique synthetic
// process ID, and that cancel requests work with it.
func TestSyntheticProcessID(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Limits.Size = 2 })
	p.awaitFollowers(t, 2)
	told := make(map[uint32]bool)
	var all []*pgx.Conn
	for range 5 {
		c := p.connect(t, "")
		if pid := c.PgConn().PID(); told[pid] {
			t.Errorf("%d is told twice", pid)
		}
		told[c.PgConn().PID()] = true
		all = append(all, c)
	}
	for i, c := range all {
		done := make(chan error, 1)
		go func() { // ends with the statement
			_, err := c.Exec(context.Background(), "select pg_sleep(30)")
			done <- err
		}()
		var err error
		eventually(t, fmt.Sprint("session ", i, " is cancelled"), func() bool {
			if err := c.PgConn().CancelRequest(t.Context()); err != nil {
				t.Fatal(err)
			}
			select {
			case err = <-done:
				return true
			case <-time.After(20 * time.Millisecond):
				return false
			}
		})
		if sqlState(err) != "57014" {
			t.Errorf("session %d: %v", i, err)
		}
	}
}

// TestHomeConnIsReassigned checks that the home connection of a disconnected client is assigned
// to the next client.
func TestHomeConnIsReassigned(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size, s.homeConns = 1, true })
	p.awaitFollowers(t, 2)
	for range 3 {
		c := p.connect(t, "")
		if told, is := c.PgConn().PID(), backendPID(t, c); told != is {
			t.Errorf("told %d, is %d", told, is)
		}
		mustExec(t, c, "discard all")
		_ = c.Close(t.Context())
		eventually(t, "the end of the session", func() bool { return p.server.Stat().Connected == 0 })
	}
}

// TestOtherSessionsWaitForHomeConn checks that if the only connection is one session's home connection, another
// session waits until it is released and is then served.
func TestOtherSessionsWaitForHomeConn(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size, s.pool.Wait, s.homeConns = 1, time.Minute, true })
	p.awaitFollowers(t, 2)
	owner, guest := p.connect(t, ""), p.connect(t, "")
	for range 3 {
		mustExec(t, owner, "begin", "select txid_current()")
		served := make(chan error, 1)
		go func() { // waited for below
			_, err := guest.Exec(context.Background(), "select txid_current()")
			served <- err
		}()
		eventually(t, "the guest waits", func() bool { return p.countWaiting() == 1 })
		mustExec(t, owner, "commit")
		if err := <-served; err != nil {
			t.Errorf("the guest: %v", err)
		}
		mustExec(t, guest, "select txid_current()") // the second session is also served while the owner is idle
	}
}

// TestSignalsByProcessID checks that pg_cancel_backend and pg_terminate_backend reach the client
// that received the process ID, and no other, even if its statement runs on a follower. It tries
// several ways of passing the ID.
func TestSignalsByProcessID(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	through, past := p.connect(t, ""), connectDirect(t, sharedCluster(t).Nodes()[0])
	if _, err := through.Prepare(t.Context(), "cancels", "select pg_cancel_backend($1)"); err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		name   string
		caller *pgx.Conn
		signal string // SQL that signals the process ID $1
		code   string
	}{
		{"cancel", through, "select pg_cancel_backend($1)", "57014"},
		{"cancel by activity", through, "select pg_cancel_backend(pid) from pg_stat_activity where state = 'active' and query like '%pg_sleep(30)%' and pid = $1", "57014"},
		{"cancel by what was prepared", through, "execute cancels(%d)", "57014"},
		{"terminate", through, "select pg_terminate_backend($1)", "57P01"},
		{"terminate by activity", through, "select pg_terminate_backend(pid) from pg_stat_activity where pid = $1", "57P01"},
		{"terminate bypassing the proxy", past, "select pg_terminate_backend($1)", "57P01"},
	} {
		t.Run(x.name, func(t *testing.T) {
			bystander, target := p.connect(t, ""), p.connect(t, "application_name=signalled")
			awaitFollower(t, target, "select 1 from pg_class limit 1")
			result := make(chan error, 1)
			go func() { // ends with the statement
				_, err := target.Exec(context.Background(), "select pg_sleep(30)")
				result <- err
			}()
			awaitActive(t, "signalled")
			var said bool
			signal, args := x.signal, []any{target.PgConn().PID()}
			if strings.Contains(signal, "%d") { // EXECUTE is a utility command and takes no bind parameters
				signal, args = fmt.Sprintf(signal, args...), nil
			}
			if err := x.caller.QueryRow(t.Context(), signal, args...).Scan(&said); err != nil || !said {
				t.Fatalf("said %v, %v", said, err)
			}
			if err := <-result; sqlState(err) != x.code {
				t.Errorf("the read ended with %v, not with %s", err, x.code)
			}
			eventually(t, "the end on the follower", func() bool { return countActiveStatements(t, "signalled") == 0 })
			mustExec(t, bystander, "select 1")
			if x.code == "57014" {
				mustExec(t, target, "select 1")
			}
		})
	}
}

// TestTerminatedSessionGetsNoResponse checks that once pg_terminate_backend has returned, the target gets no more
// responses, even for reads that a follower could serve. Cancelling an idle client has no effect.
func TestTerminatedSessionGetsNoResponse(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.loops = 2 })
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	caller := p.connect(t, "")
	for range 20 {
		target := p.connect(t, "")
		awaitFollower(t, target, "select 1 from pg_class limit 1")
		mustExec(t, caller, fmt.Sprintf("select pg_cancel_backend(%d)", target.PgConn().PID()))
		mustExec(t, target, "select 1 from pg_class limit 1")
		mustExec(t, caller, fmt.Sprintf("select pg_terminate_backend(%d)", target.PgConn().PID()))
		if _, err := target.Exec(t.Context(), "select 1 from pg_class limit 1"); err == nil {
			t.Fatal("answered after its end")
		}
	}
}

// TestHomeConnIsNotShared checks that a session's statement does not run on another session's home
// connection. There, pg_terminate_backend would end the caller instead of the client that received
// the process ID.
func TestHomeConnIsNotShared(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Limits.Size = 2 })
	p.awaitFollowers(t, 2)
	for i := range 10 {
		all := []*pgx.Conn{p.connect(t, ""), p.connect(t, "")}
		caller := p.connect(t, "")
		if i%2 == 0 {
			mustExec(t, caller, "begin")
		}
		mustExec(t, caller, fmt.Sprintf("select pg_terminate_backend(%d)", all[i/2%2].PgConn().PID()))
		for _, c := range append(all, caller) {
			_ = c.Close(t.Context())
		}
		eventually(t, "the end of the sessions", func() bool { return p.server.Stat().Connected == 0 })
	}
}
