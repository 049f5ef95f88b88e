package session_test

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/wire"
)

// fakeWriteLease is a write lease that the test controls.
type fakeWriteLease struct {
	lease atomic.Pointer[lease]
	acked atomic.Uint64
}

type lease struct {
	epoch    uint64
	until    time.Time
	retiring bool
}

func (m *fakeWriteLease) MayWrite(now time.Time) (uint64, time.Time, bool) {
	l := m.lease.Load()
	return l.epoch, l.until, !l.retiring && now.Before(l.until)
}

func (m *fakeWriteLease) MayFinish(epoch uint64, now time.Time) bool {
	l := m.lease.Load()
	return l.epoch == epoch && now.Before(l.until)
}

func (m *fakeWriteLease) Acknowledge(epoch uint64) { m.acked.Store(epoch) }

// set grants a lease for epoch that lasts for d. A retiring lease allows no new work.
func (m *fakeWriteLease) set(epoch uint64, d time.Duration, retiring bool) {
	m.lease.Store(&lease{epoch, time.Now().Add(d), retiring})
}

// startProxyWithLease starts a proxy with a decree and a write lease for epoch 1. The returned function publishes
// a new decree.
func startProxyWithLease(t *testing.T, change func(*settings)) (*proxy, *fakeWriteLease, func(epoch uint64, leader bool)) {
	t.Helper()
	m := &fakeWriteLease{}
	m.set(1, time.Hour, false)
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Mandate, s.session.LeaderWait = m, 400*time.Millisecond
		if change != nil {
			change(s)
		}
	})
	rule := func(epoch uint64, leader bool) {
		r := lagwatch.Ruling{Epoch: epoch, Timeline: 1}
		if leader {
			r.Leader = p.board.View().Nodes[0].Address
		}
		p.watch.Rule(r)
	}
	rule(1, true)
	p.awaitFollowers(t, 2)
	return p, m, rule
}

func sqlStateOrMessage(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// Without a write lease nothing is written, but followers still serve reads at level session.
func TestNoLeaseNoWrite(t *testing.T) {
	t.Parallel()
	p, m, _ := startProxyWithLease(t, nil)
	conn := p.connect(t, "")
	ctx := t.Context()
	exec := func(sql string) string { _, err := conn.Exec(ctx, sql); return sqlStateOrMessage(err) }
	if got := exec("create table if not exists leased(a int)"); got != "" {
		t.Fatal(got)
	}
	p.awaitCatalog(t)
	m.set(1, 0, false)
	if got := exec("insert into leased values (1)"); got != "57P03" {
		t.Errorf("a write without a lease: %q, want 57P03", got)
	}
	if got := exec("begin isolation level serializable"); got != "57P03" {
		t.Errorf("BEGIN without a lease: %q, want 57P03", got)
	}
	mustExec(t, conn, "begin")
	if got := exec("insert into leased values (1)"); got != "57P03" {
		t.Errorf("the first write of a transaction without a lease: %q, want 57P03", got)
	}
	mustExec(t, conn, "rollback")
	if got := exec("set lsnproxy.consistency = 'strong'"); got != "57P03" {
		t.Errorf("SET without a lease: %q, want 57P03", got)
	}
	if got := exec("select count(*) from leased"); got != "57P03" { // another proxy may have a new leader
		t.Errorf("a read at the default level without a lease: %q, want 57P03", got)
	}
	if got := exec("/* lsnproxy: consistency=session */ select count(*) from leased"); got != "" {
		t.Errorf("a read that a follower may serve: %q", got)
	}
	if got := exec("/* lsnproxy: consistency=strong */ select count(*) from leased"); got != "57P03" {
		t.Errorf("a strong read without a lease: %q, want 57P03", got)
	}
	m.set(1, time.Hour, true) // a write waits while the lease is retiring, until it is renewed
	done := make(chan string)
	go func() { _, err := conn.Exec(ctx, "insert into leased values (2)"); done <- sqlStateOrMessage(err) }()
	time.Sleep(50 * time.Millisecond)
	select {
	case got := <-done:
		t.Errorf("a write under a lease that is retired: %q at once", got)
	default:
	}
	m.set(1, time.Hour, false)
	if got := <-done; got != "" {
		t.Errorf("a write that was held until the lease came: %q", got)
	}
}

// After a decree without a leader, running transactions end when the write lease expires. Sessions
// continue under the next decree.
func TestDecreeEndsTransactions(t *testing.T) {
	t.Parallel()
	p, m, rule := startProxyWithLease(t, nil)
	ctx := t.Context()
	begin := func() *pgx.Conn {
		conn := p.connect(t, "")
		for _, sql := range []string{"begin", "select pg_current_xact_id()"} {
			if _, err := conn.Exec(ctx, sql); err != nil {
				t.Fatal(err)
			}
		}
		return conn
	}
	exec := func(conn *pgx.Conn, sql string) string { _, err := conn.Exec(ctx, sql); return sqlStateOrMessage(err) }

	idle, listening, running, committing := begin(), p.connect(t, ""), begin(), p.connect(t, "")
	if got := exec(listening, "listen deposed"); got != "" {
		t.Fatal(got)
	}
	inTx, alone := make(chan string, 1), make(chan string, 1)
	go func() { inTx <- exec(running, "select pg_sleep(30) /* in a transaction */, pg_current_xact_id()") }()
	go func() { alone <- exec(committing, "do $$ begin perform pg_sleep(30); end $$ /* alone */") }()
	for _, part := range []string{"in a transaction", "alone"} {
		awaitStatement(t, part)
	}

	m.set(1, 0, true)
	rule(2, false)
	if got := <-inTx; got != "08006" {
		t.Errorf("a statement in a transaction: %q, want 08006", got)
	}
	if got := <-alone; got != "08007" {
		t.Errorf("a statement that may have committed: %q, want 08007", got)
	}
	if got := exec(idle, "select 1"); got != "08006" {
		t.Errorf("the next statement of an idle transaction: %q, want 08006", got)
	}
	if got := exec(idle, "rollback"); got != "57P03" && got != "" {
		t.Errorf("ROLLBACK of what is gone: %q", got)
	}
	if got := exec(listening, "select 1"); got != "08006" || !listening.IsClosed() {
		t.Errorf("a session with state on the server: %q, closed %v; want 08006 and the end", got, listening.IsClosed())
	}
	eventually(t, "the decree is acknowledged", func() bool { return m.acked.Load() == 2 })

	m.set(3, time.Hour, false)
	rule(3, true)
	if got := exec(running, "rollback"); got != "" {
		t.Errorf("ROLLBACK under the next decree: %q", got)
	}
	if got := exec(running, "create temporary table after_decree(a int)"); got != "" {
		t.Errorf("the session does not go on: %q", got)
	}
}

// While the write lease lasts, open transactions finish after a new decree, and no client sees an
// error.
func TestDecreeDrains(t *testing.T) {
	t.Parallel()
	p, m, rule := startProxyWithLease(t, func(s *settings) { s.session.LeaderWait = 20 * time.Second })
	ctx := t.Context()
	a, b := p.connect(t, ""), p.connect(t, "")
	exec := func(conn *pgx.Conn, sql string) string { _, err := conn.Exec(ctx, sql); return sqlStateOrMessage(err) }
	for _, sql := range []string{"create table if not exists drained(a int)", "begin", "insert into drained values (1)"} {
		if got := exec(a, sql); got != "" {
			t.Fatal(got)
		}
	}
	m.set(1, time.Hour, true)
	rule(2, false)
	held := make(chan string, 1)
	go func() { held <- exec(b, "insert into drained values (2)") }()
	if got := exec(a, "insert into drained values (3)"); got != "" {
		t.Errorf("a statement while draining: %q", got)
	}
	if m.acked.Load() == 2 {
		t.Error("acknowledged while a transaction is open")
	}
	if got := exec(a, "commit"); got != "" {
		t.Errorf("COMMIT while draining: %q", got)
	}
	eventually(t, "the decree is acknowledged", func() bool { return m.acked.Load() == 2 })
	select {
	case got := <-held:
		t.Errorf("what began later did not wait: %q", got)
	default:
	}
	m.set(3, time.Hour, false)
	rule(3, true)
	if got := <-held; got != "" {
		t.Errorf("what was held: %q", got)
	}
}

// A session that is waiting for a connection to a former leader stops waiting at once. An
// unreachable server could otherwise block it until the connection attempt times out.
func TestWaitForFormerLeaderEnds(t *testing.T) {
	t.Parallel()
	p, m, rule := startProxyWithLease(t, func(s *settings) { s.pool.Limits.Size = 1 })
	ctx := t.Context()
	a, b := p.connect(t, ""), p.connect(t, "")
	if _, err := a.Exec(ctx, "begin; create table if not exists lined(a int)"); err != nil {
		t.Fatal(err)
	}
	lined := make(chan string, 1)
	go func() { // ends when the statement does; waited for below
		_, err := b.Exec(ctx, "create table if not exists lined_too(a int)")
		lined <- sqlStateOrMessage(err)
	}()
	eventually(t, "it stands in line", func() bool { return p.countWaiting() == 1 })
	m.set(1, time.Hour, true)
	rule(2, false)
	if got := <-lined; got != "57P03" {
		t.Errorf("who stood in line: %q, want 57P03", got)
	}
	if _, err := a.Exec(ctx, "commit"); err != nil {
		t.Errorf("who had the connection: %v", err)
	}
}

// A response that arrives after the write lease has expired is not reported as a success, because
// the leader may have been replaced.
func TestResponseAfterLeaseExpiry(t *testing.T) {
	t.Parallel()
	p, m, _ := startProxyWithLease(t, nil)
	conn := p.connect(t, "")
	if _, err := conn.Exec(t.Context(), "create table if not exists late(a int)"); err != nil {
		t.Fatal(err)
	}
	holds := connectDirect(t, sharedCluster(t).Leader())
	mustExec(t, holds, "select pg_advisory_lock(53)")
	done := make(chan string, 1)
	go func() {
		_, err := conn.Exec(t.Context(), "do $$ begin insert into late values (1); perform pg_advisory_xact_lock(53); end $$ /* late */")
		done <- sqlStateOrMessage(err)
	}()
	awaitStatement(t, "late */")
	m.set(1, 0, false)
	mustExec(t, holds, "select pg_advisory_unlock(53)")
	if got := <-done; got != "08007" {
		t.Errorf("an answer after the lease: %q, want 08007", got)
	}
}

// awaitStatement waits until a statement that contains part is running on the leader.
func awaitStatement(t *testing.T, part string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+sharedCluster(t).Leader().Addr()+"/postgres?sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	eventually(t, "a statement runs: "+part, func() bool {
		var n int
		err := conn.QueryRow(t.Context(), "select count(*) from pg_stat_activity where state = 'active' and query like '%' || $1 || '%' and pid <> pg_backend_pid()", part).Scan(&n)
		return err == nil && n > 0
	})
}

// Without a write lease, connections to a former leader are closed when another server is promoted,
// even though the former leader is still running.
func TestFormerLeaderConnsAreClosed(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 1)
	conn, listening := p.connect(t, ""), p.connect(t, "")
	exec := func(conn *pgx.Conn, sql string) string {
		_, err := conn.Exec(t.Context(), sql)
		return sqlStateOrMessage(err)
	}
	for _, sql := range []string{"create table left_behind(a int)", "begin", "insert into left_behind values (1)"} {
		if got := exec(conn, sql); got != "" {
			t.Fatal(got)
		}
	}
	if got := exec(listening, "listen left_behind"); got != "" {
		t.Fatal(got)
	}
	pgtest.Must(t, c.WaitStreaming(t.Context())) // a running leader is kept if the promoted server lacks its commits
	if err := c.Nodes()[1].Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the new leader", func() bool { return p.board.View().Leader == 1 })
	eventually(t, "the session that held state there ends", func() bool { return exec(listening, "") != "" })
	if got := exec(conn, "commit"); got != "08006" {
		t.Errorf("COMMIT to the old leader: %q, want 08006", got)
	}
	if got := exec(conn, "insert into left_behind values (2)"); got != "" {
		t.Errorf("the session does not go on: %q", got)
	}
}

// A cancel request that reaches another proxy is forwarded, and cancels the statement only if its
// key matches.
func TestCancelThroughAnotherProxy(t *testing.T) {
	t.Parallel()
	var there *proxy
	passed := make(chan []byte, 1)
	here := startProxy(t, sharedCluster(t), func(s *settings) {
		s.session.Elsewhere = func(packet []byte) { passed <- packet }
	})
	there = startProxy(t, sharedCluster(t), nil)
	here.awaitFollowers(t, 2)
	there.awaitFollowers(t, 2)
	conn := there.connect(t, "")
	done := make(chan string, 1)
	go func() {
		_, err := conn.Exec(t.Context(), "do $$ begin perform pg_sleep(30); end $$ /* elsewhere */")
		done <- sqlStateOrMessage(err)
	}()
	awaitStatement(t, "elsewhere */")
	pg := conn.PgConn()
	if _, err := dialTCP(t, here.addr).Write(wire.AppendCancelRequest(nil, pg.PID(), pg.SecretKey())); err != nil {
		t.Fatal(err)
	}
	packet := <-passed
	wrong := bytes.Clone(packet)
	wrong[len(wrong)-1] ^= 1
	if there.server.Cancel(wrong) {
		t.Error("a request with a wrong key matched a session")
	}
	if !there.server.Cancel(packet) {
		t.Error("the forwarded request matched no session")
	}
	if got := <-done; got != "57014" {
		t.Errorf("the statement ended with %q, want 57014", got)
	}
}

func TestTokenWaitsForTheWriteLease(t *testing.T) {
	t.Parallel()
	p, m, _ := startProxyWithLease(t, func(s *settings) { s.session.LeaderWait = time.Minute })
	conn := p.connect(t, "")
	v := p.board.View()
	ahead := v.Token(lsn.Position{Timeline: v.History.Timeline, LSN: 1 << 60})
	m.set(1, time.Hour, true)
	defer time.AfterFunc(300*time.Millisecond, func() { m.set(1, time.Hour, false) }).Stop()
	// Only the leader's position, which needs the lease, shows that the token is invalid.
	if _, err := conn.Exec(t.Context(), "set lsnproxy.token = '"+ahead.String()+"'"); sqlStateOrMessage(err) != "22023" {
		t.Errorf("got %v, want 22023", err)
	}
}

func TestCancelEndsTheWaitForAToken(t *testing.T) {
	t.Parallel()
	p, m, _ := startProxyWithLease(t, func(s *settings) { s.session.LeaderWait = time.Minute })
	conn := p.connect(t, "").PgConn()
	v := p.board.View()
	ahead := v.Token(lsn.Position{Timeline: v.History.Timeline, LSN: 1 << 60})
	m.set(1, time.Hour, true)
	done := make(chan error, 1)
	go func() { done <- conn.Exec(t.Context(), "set lsnproxy.token = '"+ahead.String()+"'").Close() }()
	for { // a request that arrives before the statement has no effect
		if _, err := dialTCP(t, p.addr).Write(wire.AppendCancelRequest(nil, conn.PID(), conn.SecretKey())); err != nil {
			t.Fatal(err)
		}
		select {
		case err := <-done:
			if sqlStateOrMessage(err) != "57014" {
				t.Errorf("got %v, want 57014", err)
			}
			return
		case <-time.After(200 * time.Millisecond):
		}
	}
}
