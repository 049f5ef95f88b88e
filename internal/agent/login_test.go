package agent

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// openSession runs statements on a connection to the first node, which stays open.
func (s *site) openSession(sql string) *pgx.Conn {
	s.t.Helper()
	conn, err := s.connectDirectly(s.t.Context(), 0)
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	_, err = conn.Exec(s.t.Context(), sql)
	must(s.t, err)
	return conn
}

func TestLeaderOutlastsALockedCatalogAndACrashDuringIt(t *testing.T) {
	pgtest.Long(t)
	const timeout = 2 * testTimeout
	s := startSiteWithTimeout(t, failover.Promote, timeout)
	a := s.startAgent(0, 0)
	s.awaitGuard(0)
	s.openSession("BEGIN; LOCK pg_authid; SELECT pg_switch_wal()")
	eventually(t, "the follower has the lock", func() bool {
		return !s.succeeds(1, "SELECT") && slices.ContainsFunc(pgproc.ListChildren(readServerState(s.nodes[1].DataDir()).pid), func(pid int) bool {
			return waitingClientTitle.MatchString(pgproc.ReadTitle(pid))
		})
	})
	if isStuckOnLock(readServerState(s.nodes[1].DataDir()).pid) {
		t.Error("a follower that streams counts as stuck")
	}
	time.Sleep(2 * timeout)
	if s.election.State().Decree.Leader != s.nodes[0].Addr() {
		t.Fatal("a failover has begun")
	}

	a.stop()
	must(t, s.nodes[0].Kill())
	eventually(t, "a failover begins", func() bool { return s.election.State().Decree.Leader == "" })
	s.startAgent(0, 0)
	eventually(t, "a leader is recorded", func() bool { return s.election.State().Decree.Leader != "" })
	eventually(t, "it accepts a write", func() bool { return s.succeeds(0, write) || s.succeeds(1, write) })
}

func TestLockedLoginsExplainNoOtherRefusal(t *testing.T) {
	for err, want := range map[error]bool{
		context.DeadlineExceeded: true, &pgconn.PgError{Code: "53300"}: true, &pgconn.PgError{Code: "55P03"}: true,
		&pgconn.PgError{Code: "28000"}: false, mismatchError{context.Canceled}: false,
	} {
		if got := mayComeFromLockedLogins(err); got != want {
			t.Errorf("%v: %t", err, got)
		}
	}
}

func TestSwitchoverIsRefusedIfALoginTriggerWrites(t *testing.T) {
	s := startSite(t, failover.Promote)
	conn := s.openSession(write)
	if conn.PgConn().ParameterStatus("server_version") < "17" {
		t.Skip("login triggers came with PostgreSQL 17")
	}
	s.openSession(`CREATE FUNCTION at_login() RETURNS event_trigger LANGUAGE plpgsql AS
 'BEGIN IF NOT pg_is_in_recovery() THEN INSERT INTO public.t VALUES (1); END IF; END';
 CREATE EVENT TRIGGER at_login ON login EXECUTE FUNCTION at_login()`)
	eventually(t, "the follower streams", func() bool { return s.runner.Status().Nodes[1].Streaming })
	if err := s.runner.Switchover(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "a login trigger writes") {
		t.Fatalf("got %v", err)
	}
	s.openSession("ALTER ROLE postgres SET event_triggers = off")
	must(t, s.runner.Switchover(t.Context(), ""))
}

func TestWaitingClientTitle(t *testing.T) {
	for title, want := range map[string]bool{
		"postgres: db2: app postgres 127.0.0.1(4711) authentication waiting\x00\x00": true,
		"postgres: app postgres [local] PARSE waiting   ":                            true,
		"postgres: waiting waiting [local] idle":                                     false,
		"postgres: app postgres 127.0.0.1(4711) COMMIT waiting for 0/A00298":         false,
		"postgres: db2: startup recovering 000000010000000000000009 waiting":         false,
	} {
		if got := waitingClientTitle.MatchString(title); got != want {
			t.Errorf("%q: %t", title, got)
		}
	}
}
