package failover

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// On PostgreSQL 14, a query on a view of cumulative statistics makes the statistics collector write its files, and waits
// up to 10 s for that. A health check must not wait, because the server would count as failed.

const collectorWait = 10 * time.Second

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

func queryArchiverStatus(ctx context.Context, conn *pgx.Conn) (*archiverStatus, error) {
	var s archiverStatus
	err := conn.QueryRow(ctx, `SELECT (EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000)::bigint, COALESCE(last_archived_wal, ''),
 COALESCE(CASE WHEN last_failed_time > GREATEST(last_archived_time, pg_postmaster_start_time()) THEN last_failed_wal END, '')
 FROM pg_stat_archiver`).Scan(&s.run, &s.archived, &s.failed)
	if err != nil {
		return nil, err
	}
	return &s, nil
}

// addArchiverStatus completes the health check of a leader that archives. ctx ends with that check, and probing with the probe.
func (p *probe) addArchiverStatus(ctx, probing context.Context, conn *pgx.Conn, n *Node) (err error) {
	if n.Follower || !n.archives {
		return nil
	}
	var s *archiverStatus
	if strings.HasPrefix(conn.PgConn().ParameterStatus("server_version"), "14") {
		p.refreshArchiverStatus(probing)
		s = p.archiver.latest.Load()
	} else {
		s, err = queryArchiverStatus(ctx, conn)
	}
	if s != nil && s.run == n.Identity.Run {
		n.Archived, n.archiveFailure = s.archived, s.failed
	}
	return err
}

// refreshArchiverStatus starts a query on a connection of its own, at most once in each failover timeout.
func (p *probe) refreshArchiverStatus(ctx context.Context) {
	a := &p.archiver
	if time.Now().Before(a.due) || a.busy.Swap(true) {
		return
	}
	a.due = time.Now().Add(p.r.o.Timeout)
	p.r.goroutines.Go(func() {
		defer a.busy.Store(false)
		ctx, cancel := context.WithTimeout(ctx, 2*p.r.o.Timeout+collectorWait) // giving up earlier would leave backends behind
		defer cancel()
		var s *archiverStatus
		if conn, err := p.r.connect(ctx, p.address, nil); err == nil {
			s, _ = queryArchiverStatus(ctx, conn) // the health checks report a server that fails
			pgops.CloseConn(conn)
		}
		a.latest.Store(s)
	})
}
