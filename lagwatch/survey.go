package lagwatch

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/topology"
)

// Replica is a standby or a subscriber as the leader sees it, in its
// pg_stat_replication. It is for metrics only: nothing is decided by it.
type Replica struct {
	Application string // application_name of its connection: by default the standby's cluster_name, or walreceiver
	Address     string // it connects from; "" for a Unix socket

	// How much of what the leader has written it has not written, flushed and
	// replayed; and how long the latest that it has took to be.
	Write, Flush, Replay Distance
}

// Distance is one of a replica's lags.
type Distance struct {
	Bytes uint64
	Time  time.Duration // negative: not known; PostgreSQL forgets it when there is nothing to send
}

// replicasQuery leaves out the proxies' own WAL streams, which report no replay position.
const replicasQuery = `SELECT application_name, COALESCE(host(client_addr), ''),
 pg_wal_lsn_diff(pg_current_wal_lsn(), write_lsn), extract(epoch FROM write_lag),
 pg_wal_lsn_diff(pg_current_wal_lsn(), flush_lsn), extract(epoch FROM flush_lag),
 pg_wal_lsn_diff(pg_current_wal_lsn(), replay_lsn), extract(epoch FROM replay_lag)
 FROM pg_stat_replication WHERE replay_lsn IS NOT NULL ORDER BY 1, 2`

const replicasColumns = 8

// How often the leader is asked for its replicas: as often as this when nobody
// waits for a sample, and for certain after the longer time.
const (
	minRefreshInterval = time.Second
	maxRefreshInterval = 10 * time.Second
)

// refreshReplicas asks the node for its replicas, if it leads and it is time.
func (n *node) refreshReplicas(l *monitorConn) error {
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
		rows, err = nil, nil // the next sample tells whether more is wrong
	}
	replicas := make([]Replica, 0, len(rows))
	for _, row := range rows {
		if len(row) != replicasColumns {
			return fmt.Errorf("replicas: got %d columns", len(row))
		}
		r := Replica{Application: row[0], Address: row[1], Write: parseDistance(row[2:]), Flush: parseDistance(row[4:]), Replay: parseDistance(row[6:])}
		if last := len(replicas) - 1; last >= 0 && replicas[last].Application == r.Application && replicas[last].Address == r.Address {
			replicas[last].mergeMaxLag(&r) // nothing tells them apart for longer than a connection lives
			continue
		}
		replicas = append(replicas, r)
	}
	n.replicas.Store(&replicas)
	return err
}

// parseDistance reads two columns.
func parseDistance(columns []string) Distance {
	d := Distance{Time: -1}
	if bytes, err := strconv.ParseFloat(columns[0], 64); err == nil {
		d.Bytes = uint64(max(bytes, 0))
	}
	if seconds, err := strconv.ParseFloat(columns[1], 64); err == nil {
		d.Time = time.Duration(seconds * float64(time.Second))
	}
	return d
}

// mergeMaxLag makes r as far behind as the further of two.
func (r *Replica) mergeMaxLag(o *Replica) {
	for _, pair := range [...][2]*Distance{{&r.Write, &o.Write}, {&r.Flush, &o.Flush}, {&r.Replay, &o.Replay}} {
		pair[0].Bytes = max(pair[0].Bytes, pair[1].Bytes)
		pair[0].Time = max(pair[0].Time, pair[1].Time)
	}
}
