package lagwatch

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// monitorConn is one of the watcher's own server connections. It uses the wire protocol directly,
// because a node may be sampled several thousand times a second while reads are waiting.
//
// Only close may be called concurrently with other methods.
type monitorConn struct {
	conn             *servers.Conn
	raw              *reactor.Conn // the underlying socket; nil until attached to an event loop
	ctx              context.Context
	frontend         *pgproto3.Frontend
	timeout          time.Duration // for one round trip
	opened           topology.Instant
	server           servers.Identity // identity of the connected server; zero until it has been queried
	lacksMonitorRole bool             // the role lacks the privilege to see a follower's timeline

	// the login error that made the watcher fall back to a replication connection; nil for an
	// ordinary connection
	fallbackCause *loginError

	requests sampleRequests
}

// attachToLoop moves the connection to an event loop. Afterwards only tasks of that loop may use it.
func (l *monitorConn) attachToLoop(loop *reactor.Loop) (err error) {
	l.raw, err = l.conn.Attach(loop)
	return err
}

// Limits on the size of one server message and on the rows of one response. The longest expected
// message is the timeline history.
const (
	maxMessage = 1 << 20
	maxRows    = 10_000
)

// dial opens a connection to address (host:port; a host that begins with a slash is the directory
// of a Unix socket). extraParams are additional startup parameters. It fails after o.Timeout or
// when ctx ends.
func dial(ctx context.Context, address string, o *Options, extraParams map[string]string) (*monitorConn, error) {
	login := servers.Login{User: o.User, Password: o.Password, Database: o.Database, TLS: o.ServerTLS, Parameters: map[string]string{"application_name": probeName}}
	if login.TLS == nil && o.TLS != nil {
		login.TLS = servers.NewFixedTLS(o.TLS)
	}
	maps.Copy(login.Parameters, extraParams)
	within, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	conn, err := servers.OpenInternal(within, address, &login)
	if err != nil {
		return nil, err
	}
	conn.SetReadLimits(maxMessage, math.MaxInt64)
	return &monitorConn{conn: conn, ctx: ctx, frontend: conn.Frontend, timeout: o.Timeout, opened: topology.Now()}, nil
}

// close sends Terminate and closes the connection. It may be called from any goroutine and more
// than once. A round trip in progress fails.
func (l *monitorConn) close() {
	l.conn.SetWriteDeadline(time.Now().Add(l.timeout))
	l.conn.Write([]byte{'X', 0, 0, 0, 4}) // Terminate
	l.conn.Close()
}

// closeOnCancel closes the connection when ctx ends, unless the returned release function is called
// first. No goroutine is left running after the release function returns.
func (l *monitorConn) closeOnCancel(ctx context.Context) (release func()) {
	closed := make(chan struct{})
	// If context.AfterFunc has already started closing the connection, the returned function waits
	// for that to finish.
	stop := context.AfterFunc(ctx, func() {
		l.close()
		close(closed)
	})
	return func() {
		if !stop() {
			<-closed
		}
	}
}

// setRoundTripDeadline sets the deadline for one round trip. It fails if the connection's context has
// ended.
func (l *monitorConn) setRoundTripDeadline() error {
	if err := l.ctx.Err(); err != nil {
		return err
	}
	return l.conn.SetDeadline(time.Now().Add(l.timeout))
}

// readResponse reads messages up to ReadyForQuery and calls the row function for each DataRow. The
// values are valid only during the call. An error from the server or from that function takes
// precedence over a connection error.
func (l *monitorConn) readResponse(row func(values [][]byte) error) error {
	var failed error
	for {
		m, err := l.frontend.Receive()
		if err != nil {
			return cmp.Or(failed, err)
		}
		switch m := m.(type) {
		case *pgproto3.DataRow:
			if failed == nil {
				failed = row(m.Values)
			}
		case *pgproto3.ErrorResponse:
			failed = pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return failed
		}
	}
}

// queryRow runs sql in the simple protocol and returns the columns of the first row as text, or nil
// if there is no row.
func (l *monitorConn) queryRow(sql string) ([]string, error) {
	rows, err := l.queryRows(sql)
	if len(rows) == 0 {
		return nil, err
	}
	return rows[0], err
}

// queryRows runs sql in the simple protocol and returns all rows as text. It fails if there are
// more than maxRows.
func (l *monitorConn) queryRows(sql string) ([][]string, error) {
	if err := l.setRoundTripDeadline(); err != nil {
		return nil, err
	}
	l.frontend.SendQuery(&pgproto3.Query{String: sql})
	if err := l.frontend.Flush(); err != nil {
		return nil, err
	}
	var rows [][]string
	err := l.readResponse(func(values [][]byte) error {
		if len(rows) == maxRows {
			return errors.New("monitoring query returned too many rows")
		}
		row := make([]string, len(values))
		for i, v := range values {
			row[i] = string(v)
		}
		rows = append(rows, row)
		return nil
	})
	return rows, err
}

// sampleQuery is the health check. It returns the node's role, its replay or insert LSN, its
// receive or flush LSN, its timeline and its snapshot. For a follower it also returns whether the
// WAL receiver is connected, whether replay is paused, and whether the timeline comes from the WAL
// receiver.
//
// The role is read once, in a subquery that OFFSET prevents from being inlined, and the other
// columns depend on that value. So a concurrent promotion cannot mix the two roles: a leader does
// not become a follower without a restart, and on a newly promoted follower
// pg_last_wal_replay_lsn() still returns the end of replay.
//
// pg_control_checkpoint() is stale after a promotion, so a leader's timeline comes from the WAL
// file name of its insert LSN. A follower's comes from the WAL receiver. While no receiver runs, or
// if the role lacks pg_monitor, the last checkpoint gives a lower bound. Every role can see the
// receiver's pid. Only roles with pg_monitor can see that a receiver is still connecting, a state
// that PostgreSQL 19 also lists.
//
// pg_is_wal_replay_paused() raises an error on a leader, so the role is checked again right before
// it. pg_stat_get_wal_receiver() is called only on a follower, because Amazon Aurora rejects it.
const sampleQuery = `SELECT follower,
 CASE WHEN follower THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END,
 CASE WHEN follower THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_flush_lsn() END,
 CASE WHEN follower THEN COALESCE((receiver).received_tli, (pg_control_checkpoint()).timeline_id)
  ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
 pg_current_snapshot(),
 (receiver).pid IS NOT NULL AND (receiver).status IS DISTINCT FROM 'connecting',
 CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END,
 (receiver).received_tli IS NOT NULL
 FROM (SELECT pg_is_in_recovery() AS follower OFFSET 0) AS node
 LEFT JOIN LATERAL (SELECT pg_stat_get_wal_receiver() AS receiver WHERE follower OFFSET 0) AS wal ON true`

// leaderSampleQuery replaces sampleQuery once the connection has found a leader, whose role and
// timeline cannot change while the connection lives. It is minimal because reads wait for it.
const leaderSampleQuery = `SELECT pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn(), pg_current_snapshot()`

// serverFactsQuery reads the server properties that are constant for a connection. The fourth
// column is the privilege that pg_stat_get_wal_receiver() requires, and the fifth is whether the
// server supports WAIT FOR LSN.
const serverFactsQuery = `SELECT system_identifier, bytes_per_wal_segment, wal_block_size,
 pg_has_role('pg_read_all_stats', 'USAGE'), current_setting('server_version_num')::int >= 190000,
 ` + servers.IdentityColumns + `
 FROM pg_control_system(), pg_control_init()`

// prepareHealthCheck prepares the health check statements on the connection. It returns a sample that
// holds only the server properties that are constant for the connection.
func (l *monitorConn) prepareHealthCheck() (sample, error) {
	row, err := l.queryRow(serverFactsQuery)
	if err != nil {
		return sample{}, err
	}
	if len(row) != 7 {
		return sample{}, fmt.Errorf("control file query returned %d columns, expected 7", len(row))
	}
	s := sample{connOpenedAt: l.opened}
	system, err := strconv.ParseInt(row[0], 10, 64)
	if err != nil {
		return sample{}, fmt.Errorf("system identifier: %w", err)
	}
	s.system = uint64(system) // PostgreSQL prints this unsigned value as a signed bigint
	l.server, err = servers.ParseIdentity(row[5:])
	if err != nil {
		return sample{}, err
	}
	s.run, s.port = l.server.Run, l.server.Port
	s.segmentSize, err = strconv.ParseUint(row[1], 10, 64)
	if err != nil {
		return sample{}, fmt.Errorf("segment size: %w", err)
	}
	// Accept only segment sizes that initdb allows (IsValidWalSegSize in
	// src/include/access/xlog_internal.h). Any other value is a corrupt response, and the caller
	// reconnects.
	if s.segmentSize < 1<<20 || s.segmentSize > 1<<30 || s.segmentSize&(s.segmentSize-1) != 0 || system == 0 {
		return sample{}, fmt.Errorf("invalid control file data: WAL segment size %d bytes, system identifier %d", s.segmentSize, system)
	}
	if known := strconv.Itoa(blockSize); row[2] != known {
		s.unsupported = "wal_block_size is " + row[2] + ", only " + known + " is supported"
	}
	l.lacksMonitorRole = row[3] != "t"
	s.canWaitForLSN = row[4] == "t"
	if s.checkpoint, err = l.queryCheckpoint(); err != nil {
		return sample{}, err
	}
	if l.fallbackCause != nil {
		s.loginWarning = l.fallbackCause.Error()
		l.requests = simpleRequests
		return s, nil
	}
	l.requests = preparedRequests
	l.frontend.SendParse(&pgproto3.Parse{Name: "sample", Query: sampleQuery})
	l.frontend.SendParse(&pgproto3.Parse{Name: "leader", Query: leaderSampleQuery})
	l.frontend.SendParse(&pgproto3.Parse{Name: "peers", Query: peersQuery})
	l.frontend.SendParse(&pgproto3.Parse{Name: "drop", Query: dropPrivileges})
	l.frontend.SendSync(&pgproto3.Sync{})
	if err := l.frontend.Flush(); err != nil {
		return sample{}, err
	}
	return s, l.readResponse(func([][]byte) error { return nil })
}

// blockSize is the only wal_block_size that lsn.Normalize supports.
const blockSize = 8192

// sampleRequests holds the encoded protocol messages for each kind of sample.
type sampleRequests struct {
	full              []byte // runs sampleQuery
	leader            []byte // runs leaderSampleQuery
	count             []byte // runs the health check and lists the proxies' monitor connections
	countUnprivileged []byte // like the field count, but lists the connections as a less privileged role
}

var preparedRequests = sampleRequests{
	full:              encodeExecuteMessages("sample"),
	leader:            encodeExecuteMessages("leader"),
	count:             encodeExecuteMessages("sample", "peers"),
	countUnprivileged: encodeExecuteMessages("sample", "drop", "peers"),
}

// simpleRequests use the simple protocol, because a WAL sender cannot prepare statements.
var simpleRequests = sampleRequests{
	full:              mustEncode(&pgproto3.Query{String: wrapInBinaryCursor(sampleQuery)}),
	leader:            mustEncode(&pgproto3.Query{String: wrapInBinaryCursor(leaderSampleQuery)}),
	count:             mustEncode(&pgproto3.Query{String: wrapInBinaryCursor(sampleQuery) + "; " + peersQuery}),
	countUnprivileged: mustEncode(&pgproto3.Query{String: wrapInBinaryCursor(sampleQuery) + "; " + dropPrivileges + "; " + peersQuery}),
}

// encodeExecuteMessages returns the messages that run the named prepared statements in one transaction.
// Only the first statement returns binary results.
func encodeExecuteMessages(first string, more ...string) []byte {
	b := mustEncode(&pgproto3.Bind{PreparedStatement: first, ResultFormatCodes: []int16{pgproto3.BinaryFormat}}, &pgproto3.Execute{})
	for _, name := range more {
		b = append(b, mustEncode(&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{})...)
	}
	return append(b, mustEncode(&pgproto3.Sync{})...)
}

// wrapInBinaryCursor wraps sql in a binary cursor, which makes a simple query return binary results.
func wrapInBinaryCursor(sql string) string {
	return "DECLARE sample BINARY CURSOR FOR " + sql + "; FETCH sample"
}

// mustEncode encodes constant protocol messages, and panics on an error.
func mustEncode(messages ...pgproto3.FrontendMessage) (b []byte) {
	for _, m := range messages {
		var err error
		if b, err = m.Encode(b); err != nil {
			panic(err)
		}
	}
	return b
}

// runHealthCheck runs one health check and updates the fields of s that change over time. If peers is
// not nil, the same round trip also fills it with the monitoring connections of all proxies.
func (l *monitorConn) runHealthCheck(s *sample, peers *proxyConnList) error {
	request, read := l.requests.full, (*sample).decodeRow
	switch {
	case peers != nil && peers.unprivileged:
		request = l.requests.countUnprivileged
	case peers != nil:
		request = l.requests.count
	case s.leader:
		request, read = l.requests.leader, (*sample).decodeLeaderRow
	}
	if err := l.setRoundTripDeadline(); err != nil {
		return err
	}
	s.begun = topology.Now()
	if _, err := l.conn.Write(request); err != nil {
		return err
	}
	got := false
	err := l.readResponse(func(values [][]byte) error {
		if got && peers != nil {
			return peers.addRow(values)
		}
		err := read(s, values)
		got = err == nil
		return err
	})
	s.ended = topology.Now()
	if err == nil && !got {
		return errors.New("health check returned no row")
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && got && peers != nil && pg.SeverityUnlocalized == "ERROR" {
		peers.err, err = err, nil
	}
	return err
}

// decodeLeaderRow decodes the result of leaderSampleQuery into s.
func (s *sample) decodeLeaderRow(row [][]byte) error {
	ok := len(row) == 3 && len(row[0]) == 8 && len(row[1]) == 8
	if ok {
		s.snapshot, ok = topology.ParseSnapshot(row[2])
	}
	if !ok {
		return fmt.Errorf("health check returned a malformed row of %d columns: %x", len(row), row)
	}
	s.position.LSN = lsn.Normalize(lsn.LSN(binary.BigEndian.Uint64(row[0])), s.segmentSize)
	s.received = lsn.LSN(binary.BigEndian.Uint64(row[1]))
	return nil
}

// decodeRow decodes the result of sampleQuery into s. The third column (the receive LSN) is null on
// a follower that restores from an archive and has never streamed.
func (s *sample) decodeRow(row [][]byte) error {
	if len(row) != 8 || len(row[0]) != 1 || len(row[1]) != 8 || len(row[2])%8 != 0 || len(row[3]) != 4 ||
		len(row[5]) != 1 || len(row[6]) != 1 || len(row[7]) != 1 {
		return fmt.Errorf("health check returned a malformed row of %d columns: %x", len(row), row)
	}
	var ok bool
	s.snapshot, ok = topology.ParseSnapshot(row[4])
	if !ok {
		return fmt.Errorf("health check returned a malformed snapshot: %x", row[4])
	}
	s.leader = row[0][0] == 0
	s.position.LSN = lsn.LSN(binary.BigEndian.Uint64(row[1]))
	s.received = 0
	s.hasWALSource = row[5][0] != 0 || len(row[2]) == 0
	s.paused = row[6][0] != 0
	s.timelineFromReceiver = row[7][0] != 0
	if len(row[2]) == 8 {
		s.received = lsn.LSN(binary.BigEndian.Uint64(row[2]))
	}
	timeline := binary.BigEndian.Uint32(row[3])
	if s.leader {
		s.position.LSN = lsn.Normalize(s.position.LSN, s.segmentSize)
		s.position.Timeline = timeline
		return nil
	}
	// Without a WAL receiver, the query may return an older timeline than an earlier sample did.
	s.position.Timeline = max(s.position.Timeline, timeline)
	return nil
}
