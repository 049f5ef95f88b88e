package session

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// A client's role usually may not read pg_stat_replication, and its connection may be in the middle
// of a batch. So one goroutine queries the leader for all sessions that need proof that the
// synchronous standbys have a commit. It connects as the monitoring role, and runs only while such
// sessions exist.

// standbyCheck is one session's request for proof. A commit that waits for standbys has been
// flushed, so the leader's flush LSN at any later time covers it.
type standbyCheck struct {
	node      int
	waker     reactor.Waker
	target    lsn.LSN // the leader's flush LSN at the first query after the request; used only by the goroutine
	confirmed atomic.Bool
	withdrawn atomic.Bool // the session has stopped waiting
}

// standbyChecks holds the requests that the goroutine has not taken yet, at most one for each
// server connection. It is safe for concurrent use.
type standbyChecks struct {
	mu      sync.Mutex
	pending []*standbyCheck
	wake    chan struct{} // nil while the goroutine is not running
}

// Timing of the goroutine that queries the leader.
const (
	standbyQueryTimeout = 5 * time.Second
	minStandbyPoll      = 500 * time.Microsecond
	maxStandbyPoll      = 100 * time.Millisecond
	standbyIdleTimeout  = 10 * time.Second // the goroutine and its connection end after this time without a request
)

// add registers a request, and starts the goroutine if necessary. waker is woken when the request
// is confirmed.
func (q *standbyChecks) add(srv *Server, node int, waker reactor.Waker) *standbyCheck {
	check := &standbyCheck{node: node, waker: waker}
	q.mu.Lock()
	defer q.mu.Unlock()
	if srv.ctx.Err() != nil {
		return check
	}
	q.pending = append(q.pending, check)
	if q.wake == nil {
		wake := make(chan struct{}, 1)
		q.wake = wake
		srv.background.Go(func() { srv.runStandbyChecks(wake) }) // ends when idle or when srv.ctx is cancelled; Close waits for it
	}
	select {
	case q.wake <- struct{}{}:
	default:
	}
	return check
}

// take removes and returns the pending requests. If there are none and mayStop is set, it records
// that the goroutine ends.
func (q *standbyChecks) take(mayStop bool) (checks []*standbyCheck, stop bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	checks, q.pending = q.pending, nil
	if stop = mayStop && len(checks) == 0; stop {
		q.wake = nil
	}
	return checks, stop
}

// runStandbyChecks queries the leader until every request is confirmed or withdrawn.
func (s *Server) runStandbyChecks(wake <-chan struct{}) {
	var conn standbyConn
	defer conn.close()
	var waiting []*standbyCheck
	for delay := standbyIdleTimeout; ; {
		idle := false
		select {
		case <-wake:
			delay = 0
		case <-time.After(delay):
			idle = len(waiting) == 0
		case <-s.ctx.Done():
			return
		}
		added, stop := s.standbyChecks.take(idle)
		if stop {
			return
		}
		waiting = slices.DeleteFunc(append(waiting, added...), func(c *standbyCheck) bool { return c.withdrawn.Load() })
		if len(waiting) > 0 {
			waiting = s.confirmStandbyChecks(&conn, waiting)
		}
		if delay = min(max(2*delay, minStandbyPoll), maxStandbyPoll); len(waiting) == 0 {
			delay = standbyIdleTimeout
		}
	}
}

// confirmStandbyChecks queries the leader once, and returns the requests that are still
// unconfirmed. Requests for a former leader stay unconfirmed.
func (s *Server) confirmStandbyChecks(conn *standbyConn, waiting []*standbyCheck) []*standbyCheck {
	node := waiting[len(waiting)-1].node
	flushed, confirmed, err := conn.queryLSNs(s, node)
	if err != nil {
		conn.close()
		s.logLimiter.warn(s.log, time.Now(), "could not check whether the synchronous standbys have a commit", "error", err)
		s.sleep(maxStandbyPoll)
		return waiting
	}
	return slices.DeleteFunc(waiting, func(c *standbyCheck) bool {
		if c.node != node {
			return false
		}
		if c.target == 0 {
			c.target = flushed
		}
		if confirmed < c.target {
			return false
		}
		c.confirmed.Store(true)
		c.waker.Wake()
		return true
	})
}

// standbyLSNQuery returns the leader's flush LSN, and the highest LSN that as many listed standbys
// have flushed as synchronous_standby_names requires. If that setting is empty, commits wait for no
// standby. Without pg_monitor the standbys' columns are NULL, and nothing is confirmed.
const standbyLSNQuery = `SELECT flushed, CASE WHEN names = '' THEN flushed ELSE COALESCE((
	SELECT flush_lsn FROM pg_stat_replication WHERE sync_priority > 0 AND flush_lsn IS NOT NULL ORDER BY flush_lsn DESC
	OFFSET COALESCE(substring(lower(names) FROM '^\s*(?:any|first)?\s*(\d+)\s*\(')::int, 1) - 1 LIMIT 1), '0/0') END
	FROM pg_current_wal_flush_lsn() AS flushed, current_setting('synchronous_standby_names') AS names`

// standbyConn is the connection on which the goroutine queries the leader.
type standbyConn struct {
	line *backend.Line // nil if not connected
	node int
}

// queryLSNs runs standbyLSNQuery on a node, and connects first if necessary.
func (c *standbyConn) queryLSNs(s *Server, node int) (flushed, confirmed lsn.LSN, err error) {
	ctx, cancel := context.WithTimeout(s.ctx, standbyQueryTimeout)
	defer cancel()
	if c.line == nil || c.node != node {
		c.close()
		login := s.options().Monitor
		if login.Database == "" {
			login.Database = "postgres"
		}
		login.Verify = s.watcher.Verifier(node)
		if c.line, err = backend.OpenInternal(ctx, s.board.View().Nodes[node].Address, login); err != nil {
			return 0, 0, err
		}
		c.node = node
	}
	rows, err := c.line.Ask(ctx, standbyLSNQuery)
	if err != nil {
		return 0, 0, err
	}
	if len(rows) != 1 || len(rows[0]) != 2 {
		return 0, 0, errors.New("unexpected result of the query for the standbys' LSNs")
	}
	if flushed, err = lsn.Parse(rows[0][0]); err == nil {
		confirmed, err = lsn.Parse(rows[0][1])
	}
	return flushed, confirmed, err
}

func (c *standbyConn) close() {
	if c.line != nil {
		c.line.Close()
		c.line = nil
	}
}
