package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// told waits until the idle connection receives an error, and returns it.
func told(t testing.TB, conn *pgx.Conn) error {
	t.Helper()
	_, err := conn.WaitForNotification(t.Context())
	return err
}

// TestDrain checks that a shutdown disconnects idle clients first and keeps serving busy ones.
func TestDrain(t *testing.T) {
	t.Parallel()
	p := startProxy(t, lent(t), nil)
	p.awaitFollowers(t, 2)
	idle, busy, paused := p.connect(t, ""), p.connect(t, ""), p.connect(t, "")
	must(t, idle, "select 1")
	must(t, busy, "begin", "create temporary table t (a int) on commit drop")
	ended := make(chan struct{})
	go func() { // ends when the clients have left
		p.server.Close(time.Hour)
		close(ended)
	}()
	for _, conn := range []*pgx.Conn{idle, paused} {
		if err := told(t, conn); code(err) != "57P01" {
			t.Errorf("the idle client got: %v", err)
		}
	}
	if _, err := pgx.Connect(t.Context(), p.url("")); err == nil {
		t.Error("there are new clients")
	}
	must(t, busy, "insert into t values (1)", "commit", "begin", "select 1", "commit", "select 1")
	if err := told(t, busy); code(err) != "57P01" {
		t.Errorf("the busy client got: %v", err)
	}
	<-ended
}

// TestDrainUrgently checks that a client which is never idle for long is disconnected at the end of
// a transaction, never in the middle. As a control, a shutdown without a grace period breaks the
// transaction.
func TestDrainUrgently(t *testing.T) {
	t.Parallel()
	p := startProxy(t, lent(t), nil)
	p.awaitFollowers(t, 2)
	busy, long := p.connect(t, ""), p.connect(t, "")
	must(t, long, "begin", "create temporary table t (a int) on commit drop")
	ended := make(chan struct{})
	go func() { // ends when the clients have left
		p.server.Drain(100*time.Millisecond, time.Hour)
		close(ended)
	}()
	for transactions := 0; ; transactions++ {
		if _, err := busy.Exec(t.Context(), "begin"); err != nil {
			break
		}
		for _, sql := range []string{"select txid_current()", "select 1", "commit"} {
			if _, err := busy.Exec(t.Context(), sql); err != nil {
				t.Fatalf("cut in transaction %d, at %q: %v", transactions, sql, err)
			}
		}
	}
	must(t, long, "insert into t values (1)", "select 1", "commit")
	if err := told(t, long); code(err) != "57P01" {
		t.Errorf("after its transaction the last client got: %v", err)
	}
	<-ended

	p = startProxy(t, lent(t), nil)
	long = p.connect(t, "")
	must(t, long, "begin", "select txid_current()")
	p.server.Close(0)
	p.pool.Close()
	p.engine.Close()
	if _, err := long.Exec(t.Context(), "commit"); err == nil {
		t.Error("the control: without time a transaction ends well, so this test proves nothing")
	}
}

// TestDrainPaused checks that a client waiting in a pause does not delay the shutdown.
func TestDrainPaused(t *testing.T) {
	t.Parallel()
	p := startProxy(t, lent(t), nil)
	conn := p.connect(t, "")
	if err := p.server.Pause(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	waits := make(chan error, 1)
	go func() { // ends with the proxy
		_, err := conn.Exec(t.Context(), "select 1")
		waits <- err
	}()
	select {
	case err := <-waits:
		t.Fatalf("it does not wait: %v", err)
	case <-time.After(50 * time.Millisecond):
	}
	p.server.Close(time.Hour)
	if err := <-waits; code(err) != "57P01" {
		t.Errorf("told: %v", err)
	}
}
