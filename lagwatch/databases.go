package lagwatch

import (
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A database can be renamed without the proxy's knowledge, and the followers' connections stay in it.
// So after a health check of the leader that shows a finished transaction, and before that check is
// published, the watcher looks for changes in pg_database.

// The lock timeout keeps a locked pg_database from stopping the health checks.
const (
	databasesDigestQuery = `SET LOCAL lock_timeout = '10ms'; SELECT bit_xor(hashnameextended(datname, oid::int8)) FROM pg_database`
	databasesQuery       = `SET LOCAL lock_timeout = '10ms'; SELECT datname, oid FROM pg_database ORDER BY oid LIMIT 10000` // maxRows
)

const (
	// databasesPauseFactor limits the checks to 1% of the monitor connection's time. It matters only
	// while reads wait for samples, and transactions finish between most of them.
	databasesPauseFactor = 100
	maxDatabasesPause    = 100 * time.Millisecond
	databasesRetryDelay  = time.Second // after the server has refused the query, and so logged an error
)

// databaseWatch is the state of these checks on one monitor connection.
type databaseWatch struct {
	snapshot topology.Snapshot // of the sample before the last check
	digest   []string
	next     topology.Instant // the earliest time of the next check
	failures int
}

// OnDatabases registers a function that receives the OIDs of the leader's databases by name, as of
// an instant, whenever they may have changed. It is called on an event loop and must not block.
func (w *Watcher) OnDatabases(f func(oids map[string]uint32, at topology.Instant)) {
	w.onDatabases.Store(&f)
}

// Role returns a node's role in the current View.
func (w *Watcher) Role(node int) topology.Role { return w.board.View().Nodes[node].Role }

// checkDatabases reports the leader's databases if they have changed.
func (n *nodeMonitor) checkDatabases(l *monitorConn, s *sample, d *databaseWatch) error {
	report := n.w.onDatabases.Load()
	if report == nil || !s.leader || n.w.board.View().Leader != n.id {
		*d = databaseWatch{}
		return nil
	}
	began := topology.Now()
	if began < d.next || s.snapshot.Xmax == d.snapshot.Xmax && slices.Equal(s.snapshot.Running, d.snapshot.Running) {
		return nil
	}
	digest, err := l.queryRow(databasesDigestQuery)
	d.next = began + topology.Instant(min(databasesPauseFactor*topology.Now().Since(began), maxDatabasesPause))
	if err == nil && !slices.Equal(digest, d.digest) {
		err = l.queryDatabases(*report)
	}
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		d.next = began + topology.Instant(databasesRetryDelay<<min(d.failures, 6))
		d.failures++
		return nil // the next health check will detect any wider problem
	}
	d.snapshot, d.digest, d.failures = s.snapshot, digest, 0
	return err
}

func (l *monitorConn) queryDatabases(report func(map[string]uint32, topology.Instant)) error {
	at := topology.Now()
	rows, err := l.queryRows(databasesQuery)
	if err != nil || len(rows) == maxRows { // an incomplete list would make the other databases seem dropped
		return err
	}
	oids := make(map[string]uint32, len(rows))
	for _, row := range rows {
		if len(row) != 2 {
			return errors.New("unexpected response to the query for the databases")
		}
		oid, err := strconv.ParseUint(row[1], 10, 32)
		if err != nil {
			return err
		}
		oids[row[0]] = uint32(oid)
	}
	report(oids, at)
	return nil
}
