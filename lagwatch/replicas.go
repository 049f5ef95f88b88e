package lagwatch

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/topology"
)

// Replica is a standby or subscriber as listed in the leader's pg_stat_replication. It is used only
// for metrics, never for routing.
type Replica struct {
	Application string // application_name of its connection: by default the standby's cluster_name, or walreceiver
	Address     string // client address; "" for a Unix socket

	// Write, Flush and Replay are the replica's write, flush and replay lag.
	Write, Flush, Replay Distance
}

// Distance is a replication lag in bytes and in time.
type Distance struct {
	Bytes uint64
	Time  time.Duration // negative if unknown; PostgreSQL reports null once there is no WAL to send
}

// replicasQuery lists the leader's replicas. It omits the proxies' own WAL streams, which report no
// replay LSN. The lock timeout keeps a locked pg_authid from stopping the health checks.
const replicasQuery = `SET LOCAL lock_timeout = '10ms'; SELECT application_name, COALESCE(host(client_addr), ''),
 pg_wal_lsn_diff(pg_current_wal_lsn(), write_lsn), extract(epoch FROM write_lag),
 pg_wal_lsn_diff(pg_current_wal_lsn(), flush_lsn), extract(epoch FROM flush_lag),
 pg_wal_lsn_diff(pg_current_wal_lsn(), replay_lsn), extract(epoch FROM replay_lag)
 FROM pg_stat_replication WHERE replay_lsn IS NOT NULL ORDER BY 1, 2`

const replicasColumns = 8

// The leader's pg_stat_replication is queried every minRefreshInterval, or only every
// maxRefreshInterval while callers are waiting for samples of the leader.
const (
	minRefreshInterval = time.Second
	maxRefreshInterval = 10 * time.Second
)

// refreshReplicationStats queries pg_stat_replication if the node is the leader and a refresh is due.
func (n *nodeMonitor) refreshReplicationStats(l *monitorConn) error {
	now := topology.Now()
	if n.w.board.View().Leader != n.id {
		n.replicas.Store(nil)
		return nil
	}
	since := now.Since(n.replicasQueriedAt)
	if n.replicasQueriedAt != 0 && (since < minRefreshInterval || since < maxRefreshInterval && n.hasWaiters()) {
		return nil
	}
	n.replicasQueriedAt = now
	rows, err := l.queryRows(replicasQuery)
	if refused := (*pgconn.PgError)(nil); errors.As(err, &refused) {
		rows, err = nil, nil // ignore the error; the next health check will detect any wider problem
	}
	replicas := make([]Replica, 0, len(rows))
	for _, row := range rows {
		if len(row) != replicasColumns {
			return fmt.Errorf("pg_stat_replication query returned %d columns", len(row))
		}
		r := Replica{Application: row[0], Address: row[1], Write: parseReplicationLag(row[2:]), Flush: parseReplicationLag(row[4:]), Replay: parseReplicationLag(row[6:])}
		if last := len(replicas) - 1; last >= 0 && replicas[last].Application == r.Application && replicas[last].Address == r.Address {
			replicas[last].mergeMaxLag(&r) // merge replicas with the same name and address, because nothing stable tells them apart
			continue
		}
		replicas = append(replicas, r)
	}
	n.replicas.Store(&replicas)
	return err
}

// parseReplicationLag parses a lag from two columns: bytes and seconds.
func parseReplicationLag(columns []string) Distance {
	d := Distance{Time: -1}
	if bytes, err := strconv.ParseFloat(columns[0], 64); err == nil {
		d.Bytes = uint64(max(bytes, 0))
	}
	if seconds, err := strconv.ParseFloat(columns[1], 64); err == nil {
		d.Time = time.Duration(seconds * float64(time.Second))
	}
	return d
}

// mergeMaxLag sets each lag of r to the larger of its values in r and o.
func (r *Replica) mergeMaxLag(o *Replica) {
	for _, pair := range [...][2]*Distance{{&r.Write, &o.Write}, {&r.Flush, &o.Flush}, {&r.Replay, &o.Replay}} {
		pair[0].Bytes = max(pair[0].Bytes, pair[1].Bytes)
		pair[0].Time = max(pair[0].Time, pair[1].Time)
	}
}
