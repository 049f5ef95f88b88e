package proxy

import (
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestLeaderCannotCommit checks /readyz?write of a single proxy in observe mode.
func TestLeaderCannotCommit(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Nodes()[0]
	c := mustLoad(t, config.Source{Nodes: []string{leader.Addr()}, Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "failover.timeout=1s"}})
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	defer p.Close(time.Second)
	answers := func(status int, text string) bool {
		code, body := proxytest.Get(t, p.http.Addr().String(), "/readyz?write")
		return code == status && strings.Contains(body, text)
	}
	await := func(status int, text string) {
		t.Helper()
		pgtest.Eventually(t, text, func() bool { return answers(status, text) })
	}
	await(200, "leader")

	// An open transaction with a lock and unflushed WAL is not a problem, and the checks commit nothing.
	conn, err := pgx.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	proxytest.Exec(t, conn, "BEGIN; CREATE TABLE locked (a int)")
	time.Sleep(1500 * time.Millisecond)
	var laterTransactions int
	pgtest.Must(t, conn.QueryRow(t.Context(), "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint - pg_current_xact_id()::text::bigint").Scan(&laterTransactions))
	if problem := p.leaderCommitProblem(); problem != nil || laterTransactions != 0 {
		t.Errorf("idle: %+v, %d transactions", problem, laterTransactions)
	}
	proxytest.Exec(t, conn, "ROLLBACK")

	for _, setting := range [][4]string{
		{"synchronous_standby_names", "absent", "", "0 of the 1 synchronous standbys"},
		{"default_transaction_read_only", "on", "off", "default_transaction_read_only is on"},
	} {
		pgtest.Must(t, leader.Set(t.Context(), setting[0], setting[1]))
		await(503, setting[3])
		proxytest.WaitReady(t, p.http.Addr().String(), 200, "reads only")
		pgtest.Must(t, leader.Set(t.Context(), setting[0], setting[2]))
		await(200, "leader")
	}

	// Killing a backend makes the server restart all its processes.
	pgtest.Must(t, leader.Set(t.Context(), "restart_after_crash", "on"))
	pgtest.Eventually(t, "the crashes are reported", func() bool {
		victim, err := pgx.Connect(t.Context(), leader.URL("postgres"))
		if err != nil {
			return false
		}
		defer victim.Close(t.Context())
		time.Sleep(500 * time.Millisecond)
		if answers(503, "has crashed 3 times") {
			return true
		}
		_ = syscall.Kill(int(victim.PgConn().PID()), syscall.SIGKILL) // the previous crash may have ended it
		return false
	})
}
