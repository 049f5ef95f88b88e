package session_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// awaitIdleError waits until the idle connection receives an error, and returns it.
func awaitIdleError(t testing.TB, conn *pgx.Conn) error {
	t.Helper()
	_, err := conn.WaitForNotification(t.Context())
	return err
}

// TestDrain checks that a shutdown disconnects idle clients first and keeps serving busy ones.
func TestDrain(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	idle, busy, paused := p.connect(t, ""), p.connect(t, ""), p.connect(t, "")
	mustExec(t, idle, "select 1")
	mustExec(t, busy, "begin", "create temporary table t (a int) on commit drop")
	ended := make(chan struct{})
	go func() { // ends when the clients have left
		p.server.Close(time.Hour)
		close(ended)
	}()
	for _, conn := range []*pgx.Conn{idle, paused} {
		if err := awaitIdleError(t, conn); sqlState(err) != "57P01" {
			t.Errorf("the idle client got: %v", err)
		}
	}
	if _, err := pgx.Connect(t.Context(), p.url("")); err == nil {
		t.Error("there are new clients")
	}
	mustExec(t, busy, "insert into t values (1)", "commit", "begin", "select 1", "commit", "select 1")
	if err := awaitIdleError(t, busy); sqlState(err) != "57P01" {
		t.Errorf("the busy client got: %v", err)
	}
	<-ended
}

// TestDrainUrgently checks that a client which is never idle for long is disconnected at the end of
// a transaction, never in the middle. As a control, a shutdown without a grace period breaks the
// transaction.
func TestDrainUrgently(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	busy, long := p.connect(t, ""), p.connect(t, "")
	mustExec(t, long, "begin", "create temporary table t (a int) on commit drop")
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
	mustExec(t, long, "insert into t values (1)", "select 1", "commit")
	if err := awaitIdleError(t, long); sqlState(err) != "57P01" {
		t.Errorf("after its transaction the last client got: %v", err)
	}
	<-ended

	p = startProxy(t, sharedCluster(t), nil)
	long = p.connect(t, "")
	mustExec(t, long, "begin", "select txid_current()")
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
	p := startProxy(t, sharedCluster(t), nil)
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
	if err := <-waits; sqlState(err) != "57P01" {
		t.Errorf("told: %v", err)
	}
}
