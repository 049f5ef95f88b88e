package failover

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

// On PostgreSQL 14, a query on a view of cumulative statistics makes the statistics collector write its files, and waits
// up to 10 s for that. A health check must not wait, because the server would count as failed.

const collectorWait = 10 * time.Second

func hasStatisticsCollector(conn *pgx.Conn) bool {
	return strings.HasPrefix(conn.PgConn().ParameterStatus("server_version"), "14")
}

// archiverStatus is what pg_stat_archiver showed during one run of a server.
type archiverStatus struct {
	run              int64
	archived, failed string // see Node.Archived and Node.archiveFailure
}

// archiverReader reads the status of PostgreSQL 14's archiver in the background.
type archiverReader struct {
	busy   atomic.Bool
	latest atomic.Pointer[archiverStatus] // nil if the last attempt has failed
	due    time.Time                      // used only by the probe's goroutine
}

func queryArchiver(ctx context.Context, conn *pgx.Conn, archived, failed *string) error {
	return conn.QueryRow(ctx, `SELECT COALESCE(last_archived_wal, ''),
 COALESCE(CASE WHEN last_failed_time > GREATEST(last_archived_time, pg_postmaster_start_time()) THEN last_failed_wal END, '')
 FROM pg_stat_archiver`).Scan(archived, failed)
}

func (n *Node) isArchivingLeader() bool { return !n.Follower && n.archives }

// addArchiverStatus completes the health check of a leader that archives.
func (p *probe) addArchiverStatus(ctx context.Context, conn *pgx.Conn, n *Node) error {
	if !n.isArchivingLeader() {
		return nil
	}
	if !hasStatisticsCollector(conn) {
		return queryArchiver(ctx, conn, &n.Archived, &n.archiveFailure)
	}
	if s := p.archiver.latest.Load(); s != nil && s.run == n.Identity.Run {
		n.Archived, n.archiveFailure = s.archived, s.failed
	}
	return nil
}

// refreshArchiverStatus starts a query on a connection of its own, at most once in each failover timeout.
func (p *probe) refreshArchiverStatus(ctx context.Context) {
	a := &p.archiver
	if time.Now().Before(a.due) {
		return
	}
	n := p.snapshot()
	if !n.isArchivingLeader() || a.busy.Swap(true) {
		return
	}
	a.due = time.Now().Add(p.r.o.Timeout)
	p.r.goroutines.Go(func() {
		defer a.busy.Store(false)
		ctx, cancel := context.WithTimeout(ctx, 2*p.r.o.Timeout+collectorWait) // giving up earlier would leave backends behind
		defer cancel()
		s := &archiverStatus{run: n.Identity.Run}
		err := p.r.withVerifiedConn(ctx, p.address, s.run, func(conn *pgx.Conn) error { return queryArchiver(ctx, conn, &s.archived, &s.failed) })
		if err != nil { // the health checks report a server that fails
			s = nil
		}
		a.latest.Store(s)
	})
}
