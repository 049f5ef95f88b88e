package session_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestCancel cancels a running statement and a statement that is waiting for a connection, and
// checks that both sessions continue.
func TestCancel(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	running := p.connect(t, "application_name=cancel1&default_query_exec_mode=simple_protocol")
	waiting := p.connect(t, "application_name=cancel1&default_query_exec_mode=simple_protocol")
	first, second := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := running.Exec(t.Context(), "begin; select pg_sleep(20)")
		first <- err
	}()
	awaitRunning(t, sharedCluster(t), "cancel1")
	go func() {
		_, err := waiting.Exec(t.Context(), "create table never(i int)")
		second <- err
	}()
	eventually(t, "a session that waits", func() bool { return p.countWaiting() > 0 })
	if err := waiting.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-second; sqlState(err) != "57014" {
		t.Fatalf("waiting statement: %v", err)
	}
	if err := running.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-first; sqlState(err) != "57014" {
		t.Fatalf("running statement: %v", err)
	}
	mustExec(t, running, "rollback", "select 1")
	mustExec(t, waiting, "select 1")
}

// TestCancelNeverHitsAnother cancels statements just as they end, over and over,
// while another session uses the same server connection.
func TestCancelNeverHitsAnother(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.pool.Size = 1 })
	p.awaitFollowers(t, 2)
	target := p.connect(t, "default_query_exec_mode=simple_protocol")
	other := p.connect(t, "default_query_exec_mode=simple_protocol")
	ctx, stop := context.WithCancel(t.Context())
	bystander := make(chan error, 1)
	go func() {
		for ctx.Err() == nil {
			if _, err := other.Exec(t.Context(), "begin; select 1; end"); err != nil {
				bystander <- err
				return
			}
		}
		bystander <- nil
	}()
	cancelled := 0
	for end := time.Now().Add(3 * time.Second); time.Now().Before(end); {
		go func() { _ = target.PgConn().CancelRequest(t.Context()) }()
		_, err := target.Exec(t.Context(), "begin; select pg_sleep(0.002); end")
		switch sqlState(err) {
		case "":
			if err != nil {
				t.Fatal(err)
			}
		case "57014":
			cancelled++
			rollBackAfterCancel(t, target.Exec)
		default:
			t.Fatal(err)
		}
	}
	stop()
	if err := <-bystander; err != nil {
		t.Errorf("a session that nobody cancelled: %v", err)
	}
	t.Logf("%d statements cancelled", cancelled)
}

// rollBackAfterCancel rolls back the transaction that a cancelled statement left failed. It retries, because a
// late cancel request may hit the ROLLBACK too.
func rollBackAfterCancel[T any](t *testing.T, exec func(context.Context, string, ...any) (T, error)) {
	t.Helper()
	for {
		if _, err := exec(t.Context(), "rollback"); sqlState(err) != "57014" {
			if err != nil {
				t.Fatal(err)
			}
			return
		}
	}
}

// TestWrongCancelKey checks that a cancel request with a wrong key has no effect.
func TestWrongCancelKey(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	done := make(chan error, 1)
	go func() {
		_, err := conn.Exec(t.Context(), "begin; select pg_sleep(0.5); end")
		done <- err
	}()
	r := dialTCP(t, p.addr)
	msg, err := (&pgproto3.CancelRequest{ProcessID: conn.PgConn().PID(), SecretKey: []byte{1, 2, 3, 4}}).Encode(nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Write(msg); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// TestCancelDoesNotHitLaterStatement checks that once the proxy has closed a cancel request's connection, the request
// cannot hit a later statement, even in a pinned session.
func TestCancelDoesNotHitLaterStatement(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	mustExec(t, conn, "listen cancels")
	for i := range 200 {
		done := make(chan error, 1)
		go func() { // ends with the statement
			_, err := conn.Exec(context.Background(), "select pg_sleep(0.001)")
			done <- err
		}()
		time.Sleep(time.Duration(i%20) * 100 * time.Microsecond)
		if err := conn.PgConn().CancelRequest(t.Context()); err != nil { // returns when the proxy closes the cancel connection
			t.Fatal(err)
		}
		if err := <-done; err != nil && sqlState(err) != "57014" {
			t.Fatal(err)
		}
		mustExec(t, conn, "select pg_sleep(0.003)")
	}
}
