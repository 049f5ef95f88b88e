package standbycheck

import (
	"context"
	"errors"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Conn is a connection to a server.
type Conn interface {
	// Ask runs a query and returns its rows as text.
	Ask(ctx context.Context, sql string) ([][]string, error)
	Close()
}

// flushQuery returns the leader's flush LSN, and the highest LSN that as many listed standbys
// have flushed as synchronous_standby_names requires. If that setting is empty, commits wait for no
// standby. Without pg_monitor the standbys' columns are NULL, and nothing is confirmed.
const flushQuery = `SELECT flushed, CASE WHEN names = '' THEN flushed ELSE COALESCE((
	SELECT flush_lsn FROM pg_stat_replication WHERE sync_priority > 0 AND flush_lsn IS NOT NULL ORDER BY flush_lsn DESC
	OFFSET COALESCE(substring(lower(names) FROM '^\s*(?:any|first)?\s*(\d+)\s*\(')::int, 1) - 1 LIMIT 1), '0/0') END
	FROM pg_current_wal_flush_lsn() AS flushed, current_setting('synchronous_standby_names') AS names`

// flushLSNs is the result of flushQuery on a node.
type flushLSNs struct {
	node             int
	leader, standbys lsn.LSN
}

// leaderConn is the connection on which the goroutine queries the leader.
type leaderConn struct {
	connect func(ctx context.Context, node int) (Conn, error)
	conn    Conn // nil if not connected
	node    int
}

// query runs flushQuery on a node, and connects first if necessary.
func (c *leaderConn) query(ctx context.Context, node int) (flushLSNs, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if c.conn == nil || c.node != node {
		c.close()
		conn, err := c.connect(ctx, node)
		if err != nil {
			return flushLSNs{}, err
		}
		c.conn, c.node = conn, node
	}
	rows, err := c.conn.Ask(ctx, flushQuery)
	if err != nil {
		return flushLSNs{}, err
	}
	if len(rows) != 1 || len(rows[0]) != 2 {
		return flushLSNs{}, errors.New("unexpected result of the query for the standbys' LSNs")
	}
	s := flushLSNs{node: node}
	if s.leader, err = lsn.Parse(rows[0][0]); err == nil {
		s.standbys, err = lsn.Parse(rows[0][1])
	}
	return s, err
}

func (c *leaderConn) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}
