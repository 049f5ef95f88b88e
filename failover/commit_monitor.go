package failover

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	// commitStateQuery returns no row on a follower. A read-only default counts only if it applies to
	// the whole server, and not just to the monitoring role or its database.
	commitStateQuery = `SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint, (pg_current_wal_flush_lsn() - '0/0')::bigint,
 CASE WHEN current_setting('default_transaction_read_only') = 'on' THEN (SELECT source NOT IN ('user', 'database', 'database user', 'client', 'session')
  FROM pg_settings WHERE name = 'default_transaction_read_only') ELSE false END,
 current_setting('synchronous_commit'),
 CASE WHEN pg_has_role('pg_read_all_stats', 'USAGE') THEN current_setting('synchronous_standby_names') ELSE '' END,
 COALESCE(flushed, '{}'), COALESCE(replayed, '{}')
 FROM (SELECT array_agg(COALESCE(flush_lsn - '0/0', 0)::bigint) AS flushed, array_agg(COALESCE(replay_lsn - '0/0', 0)::bigint) AS replayed
  FROM pg_stat_replication WHERE current_setting('synchronous_standby_names') <> '' AND sync_state IN ('sync', 'quorum')) AS standbys
 WHERE NOT pg_is_in_recovery()`

	// PostgreSQL 17 changed the capitalization of some wait events.
	commitWaitersQuery = `SELECT count(*) FILTER (WHERE lower(wait_event) IN ('walwrite', 'walsync', 'walinsert', 'walbufmapping', 'walinitwrite', 'walinitsync')),
 COALESCE(array_agg(concat(pid, ' ', backend_xid, ' ', query_start) ORDER BY query_start) FILTER (WHERE wait_event = 'SyncRep'), '{}')
 FROM pg_stat_activity`

	processStartQuery = `SELECT (EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000)::bigint,
 COALESCE((SELECT (EXTRACT(EPOCH FROM max(backend_start)) * 1000000)::bigint FROM pg_stat_activity WHERE backend_type = 'checkpointer'), 0)`
)

// commitChecker samples one server and keeps its commitTracker. One goroutine calls check;
// currentProblem is safe for concurrent use.
type commitChecker struct {
	conn    *pgx.Conn // the connection of the latest sample
	refused *pgx.Conn // a connection on which the server denied a privilege that the queries need

	mu      sync.Mutex
	tracker commitTracker
}

// check takes one sample if the server is a leader. It returns an error only if the connection has
// failed.
func (c *commitChecker) check(ctx context.Context, conn *pgx.Conn) error {
	if conn == c.refused {
		return nil
	}
	s, err := c.takeSample(ctx, conn)
	if err == nil {
		c.conn = conn
		c.mu.Lock()
		defer c.mu.Unlock()
		c.tracker.addSample(s)
		return nil
	}
	if conn.IsClosed() {
		return err
	}
	// Repeating a query that the role may not run, or that the server does not support, would fill
	// the server's log.
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && (strings.HasPrefix(e.Code, "42") || strings.HasPrefix(e.Code, "0A")) {
		c.refused = conn
	}
	return nil
}

func (c *commitChecker) takeSample(ctx context.Context, conn *pgx.Conn) (commitSample, error) {
	s := commitSample{at: topology.Now()}
	var inserted, flushed int64
	var standbyFlushed, standbyReplayed []int64
	err := conn.QueryRow(ctx, commitStateQuery).Scan(&inserted, &flushed, &s.readOnly, &s.level, &s.names, &standbyFlushed, &standbyReplayed)
	if err != nil {
		return s, err
	}
	s.inserted, s.flushed, s.standbyFlushed, s.standbyReplayed = lsn.LSN(inserted), lsn.LSN(flushed), toLSNs(standbyFlushed), toLSNs(standbyReplayed)
	if conn != c.conn { // a crash ends every connection
		err = conn.QueryRow(ctx, processStartQuery).Scan(&s.postmasterStart, &s.checkpointerStart)
	}
	if err == nil && c.tracker.needsWaiters(&s) {
		err = conn.QueryRow(ctx, commitWaitersQuery).Scan(&s.walWaiters, &s.syncWaiters)
	}
	return s, err
}

func toLSNs(numbers []int64) []lsn.LSN {
	all := make([]lsn.LSN, len(numbers))
	for i, n := range numbers {
		all[i] = lsn.LSN(n)
	}
	return all
}

func (c *commitChecker) currentProblem(now topology.Instant) CommitProblem {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.tracker.currentProblem(now)
}

// CommitProblem returns what keeps the leader at the given address from committing, if anything.
func (r *Runner) CommitProblem(leader string) CommitProblem {
	if p := r.probeFor(leader); p != nil {
		return p.commits.currentProblem(topology.Now())
	}
	return CommitProblem{}
}

// CommitMonitor checks that the leader can commit, for a proxy that has no Runner. It keeps one
// connection to the leader. Its methods are safe for concurrent use.
type CommitMonitor struct {
	dialer *Runner // never started; it only opens connections
	leader func() string
	cancel context.CancelFunc
	done   chan struct{}

	patroni atomic.Bool

	mu      sync.Mutex
	address string // the server that checker describes
	checker *commitChecker
}

// StartCommitMonitor starts a CommitMonitor. It uses the login, the database, the timeout and Observed in o.
// The function leader returns the leader's address, or "" while there is none.
func StartCommitMonitor(o Options, leader func() string) *CommitMonitor {
	ctx, cancel := context.WithCancel(context.Background())
	m := &CommitMonitor{dialer: &Runner{o: o.withDefaults()}, leader: leader, cancel: cancel, done: make(chan struct{})}
	m.SetLogin(Login{User: o.User, Password: o.Password, TLS: o.TLS})
	go m.run(ctx) // Close ends the goroutine and waits for it
	return m
}

// SetLogin replaces the credentials for new connections.
func (m *CommitMonitor) SetLogin(l Login) { m.dialer.SetLogin(l) }

// Close stops the monitor and closes its connection.
func (m *CommitMonitor) Close() {
	m.cancel()
	<-m.done
}

// CommitProblem returns what keeps the leader at the given address from committing, if anything.
func (m *CommitMonitor) CommitProblem(leader string) CommitProblem {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.checker == nil || m.address != leader {
		return CommitProblem{}
	}
	return m.checker.currentProblem(topology.Now())
}

// IsLeaderStartedByPatroni reports whether Patroni appears to have started the latest leader.
func (m *CommitMonitor) IsLeaderStartedByPatroni() bool { return m.patroni.Load() }

func (m *CommitMonitor) run(ctx context.Context) {
	defer close(m.done)
	ticker := time.NewTicker(m.dialer.checkInterval())
	defer ticker.Stop()
	for waitForTick(ctx, ticker) {
		if address := m.leader(); address != "" {
			m.checkWhileLeader(ctx, address, ticker)
		}
	}
}

// checkWhileLeader connects to a server and checks it at every tick, until the connection fails or
// the server is no longer the leader. A server in smart shutdown waits for the connection to close.
// Errors are not logged, because the health checks of package lagwatch report the same ones.
func (m *CommitMonitor) checkWhileLeader(ctx context.Context, address string, ticker *time.Ticker) {
	timeout := m.dialer.o.Timeout
	m.mu.Lock()
	if m.address != address {
		m.address, m.checker = address, &commitChecker{tracker: commitTracker{timeout: timeout}}
	}
	m.mu.Unlock()
	var extra parameters
	if observed := m.dialer.o.Observed; observed != nil && observed(address).HadEveryCommit {
		extra = parameters{"application_name": servers.SuccessorName}
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	conn, err := m.dialer.connect(limited, address, extra)
	defer cancel()
	if err != nil {
		return
	}
	defer pgops.CloseConn(conn)
	m.patroni.Store(isStartedByPatroni(limited, conn))
	for opened := time.Now(); m.leader() == address && !isReplicationConnExpired(conn, opened); {
		limited, cancel := context.WithTimeout(ctx, timeout)
		err := m.checker.check(limited, conn)
		cancel()
		if err != nil || !waitForTick(ctx, ticker) {
			return
		}
	}
}

// waitForTick returns true at the next tick, or false when ctx ends.
func waitForTick(ctx context.Context, ticker *time.Ticker) bool {
	select {
	case <-ctx.Done():
		return false
	case <-ticker.C:
		return true
	}
}
