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

// monitorConn is one connection of the watcher's own. A sample is three messages out and one row
// back, several thousand times a second while somebody waits.
//
// All but close belong to one goroutine.
type monitorConn struct {
	conn             *servers.Conn
	raw              *reactor.Conn // in conn, once attached
	ctx              context.Context
	frontend         *pgproto3.Frontend
	timeout          time.Duration // for one round trip
	opened           topology.Instant
	server           servers.Identity // set by prepare and dialIdentified
	lacksMonitorRole bool             // the login may not see a follower's timeline

	fallbackCause *loginError // why it has the place of a standby, and no other; nil: it has not

	requests sampleRequests
}

// attach moves the link to a loop, from a goroutine: from then on its methods are
// for the tasks of that loop.
func (l *monitorConn) attach(loop *reactor.Loop) (err error) {
	l.raw, err = l.conn.Attach(loop)
	return err
}

// Settings of every link. A database or a login may have others as defaults: a
// serializable transaction, for one, is refused on a follower.
var startupParameters = map[string]string{
	"application_name":              probeName,
	"default_transaction_isolation": "read committed",
	"default_transaction_read_only": "off",
	"statement_timeout":             "0",
}

// What is taken from a server at most: in one message, and as rows of one answer. The longest
// of the messages is the history of timelines.
const (
	maxMessage = 1 << 20
	maxRows    = 10_000
)

// dial opens a link to address (host:port; a host that begins with a slash is
// the folder of a Unix socket). more are further startup parameters. It gives up
// when o.Timeout or ctx ends.
func dial(ctx context.Context, address string, o *Options, extraParams map[string]string) (*monitorConn, error) {
	login := servers.Login{User: o.User, Password: o.Password, Database: o.Database, TLS: o.ServerTLS, Parameters: maps.Clone(startupParameters)}
	if login.TLS == nil && o.TLS != nil {
		login.TLS = servers.Fixed(o.TLS)
	}
	maps.Copy(login.Parameters, extraParams)
	within, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	conn, err := servers.Open(within, address, &login)
	if err != nil {
		return nil, err
	}
	conn.Bound(maxMessage, math.MaxInt64)
	return &monitorConn{conn: conn, ctx: ctx, frontend: conn.Frontend, timeout: o.Timeout, opened: topology.Now()}, nil
}

// close says goodbye and closes. It may be called from any goroutine and more
// than once; a round trip under way ends with an error.
func (l *monitorConn) close() {
	l.conn.SetWriteDeadline(time.Now().Add(l.timeout))
	l.conn.Write([]byte{'X', 0, 0, 0, 4}) // Terminate
	l.conn.Close()
}

// closeOnCancel closes the link when ctx ends, unless release is called first. After
// release nothing of it is left running.
func (l *monitorConn) closeOnCancel(ctx context.Context) (release func()) {
	closed := make(chan struct{})
	// The goroutine of AfterFunc ends by itself; release waits for it.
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

// beginRoundTrip begins a round trip, unless the watcher closes.
func (l *monitorConn) beginRoundTrip() error {
	if err := l.ctx.Err(); err != nil {
		return err
	}
	return l.conn.SetDeadline(time.Now().Add(l.timeout))
}

// readResponse reads to the end of an answer and gives each row to row. The values
// are valid only during the call. What the server said goes before what became of
// the connection.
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

// queryRow runs one statement of the simple protocol and returns the text of the
// first row's columns, or nil if there was no row.
func (l *monitorConn) queryRow(sql string) ([]string, error) {
	rows, err := l.queryRows(sql)
	if len(rows) == 0 {
		return nil, err
	}
	return rows[0], err
}

// queryRows is query for all rows.
func (l *monitorConn) queryRows(sql string) ([][]string, error) {
	if err := l.beginRoundTrip(); err != nil {
		return nil, err
	}
	l.frontend.SendQuery(&pgproto3.Query{String: sql})
	if err := l.frontend.Flush(); err != nil {
		return nil, err
	}
	var rows [][]string
	err := l.readResponse(func(values [][]byte) error {
		if len(rows) == maxRows {
			return errors.New("too many rows")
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

// sampleQuery is the sample: role, position, end of the log on disk, timeline,
// which transactions are over, and of a follower whether its receiver has a
// connection, whether its replay is paused and whether the timeline is its receiver's.
//
// The role is read once, in a subquery that OFFSET keeps apart, and the rest
// follows from it, so that a promotion in between cannot mix the two: a leader
// does not become a follower without a restart, and pg_last_wal_replay_lsn() of
// a follower promoted a moment ago is what it had replayed.
//
// pg_control_checkpoint() is stale after a promotion. The file name of the
// insert position is not; on a follower the receiver knows, and while it does
// not run (or the login lacks pg_monitor) the last checkpoint is a lower bound.
// That there is one every login may see, by its pid; that it only tries to connect,
// which PostgreSQL 19 shows as well, those with pg_monitor.
//
// pg_is_wal_replay_paused() is an error on a leader, so the role is asked again
// right before.
const sampleQuery = `SELECT follower,
 CASE WHEN follower THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END,
 CASE WHEN follower THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_flush_lsn() END,
 CASE WHEN follower THEN COALESCE((receiver).received_tli, (pg_control_checkpoint()).timeline_id)
  ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
 pg_current_snapshot(),
 (receiver).pid IS NOT NULL AND (receiver).status IS DISTINCT FROM 'connecting',
 CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END,
 (receiver).received_tli IS NOT NULL
 FROM (SELECT pg_is_in_recovery() AS follower, pg_stat_get_wal_receiver() AS receiver OFFSET 0) AS node`

// leaderSampleQuery replaces statement once the link has found a leader, whose role and timeline cannot change
// while the connection lives. Reads wait for it, so it asks for nothing else.
const leaderSampleQuery = `SELECT pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn(), pg_current_snapshot()`

// serverFactsQuery are what never changes while a link lives. The fourth is what
// pg_stat_get_wal_receiver() asks for, the fifth whether there is WAIT FOR LSN.
const serverFactsQuery = `SELECT system_identifier, bytes_per_wal_segment, wal_block_size,
 pg_has_role('pg_read_all_stats', 'USAGE'), current_setting('server_version_num')::int >= 190000,
 ` + servers.IdentityColumns + `
 FROM pg_control_system(), pg_control_init()`

// prepareSampling makes the link ready for sample and fills in what it is told once.
func (l *monitorConn) prepareSampling() (sample, error) {
	row, err := l.queryRow(serverFactsQuery)
	if err != nil {
		return sample{}, err
	}
	if len(row) != 7 {
		return sample{}, fmt.Errorf("control file: got %d columns", len(row))
	}
	s := sample{connOpenedAt: l.opened}
	system, err := strconv.ParseInt(row[0], 10, 64)
	if err != nil {
		return sample{}, fmt.Errorf("system identifier: %w", err)
	}
	s.system = uint64(system) // a bigint that is printed signed
	if l.server, err = servers.ParseIdentity(row[5:]); err != nil {
		return sample{}, err
	}
	s.run, s.port = l.server.Run, l.server.Port
	if s.segmentSize, err = strconv.ParseUint(row[1], 10, 64); err != nil {
		return sample{}, fmt.Errorf("segment size: %w", err)
	}
	// What initdb allows (--wal-segsize; in src/include/access/xlog_internal.h,
	// IsValidWalSegSize): anything else is no answer to the question, to be asked again.
	if s.segmentSize < 1<<20 || s.segmentSize > 1<<30 || s.segmentSize&(s.segmentSize-1) != 0 || system == 0 {
		return sample{}, fmt.Errorf("control file: segments of %d bytes, system identifier %d", s.segmentSize, system)
	}
	if known := strconv.Itoa(blockSize); row[2] != known {
		s.unsupported = "wal_block_size is " + row[2] + ", only " + known + " is supported"
	}
	l.lacksMonitorRole = row[3] != "t"
	s.canWaitForLSN = row[4] == "t"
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

// blockSize is the one lsn.Normalize knows.
const blockSize = 8192

// sampleRequests are the encoded messages that ask for a sample.
type sampleRequests struct {
	full              []byte // statement
	leader            []byte // leaderSampleQuery
	count             []byte // statement and peersQuery
	countUnprivileged []byte // statement, dropPrivileges and peersQuery
}

var preparedRequests = sampleRequests{
	full:              encodeExecute("sample"),
	leader:            encodeExecute("leader"),
	count:             encodeExecute("sample", "peers"),
	countUnprivileged: encodeExecute("sample", "drop", "peers"),
}

// simpleRequests are for a WAL sender, which cannot prepare statements.
var simpleRequests = sampleRequests{
	full:              mustEncode(&pgproto3.Query{String: binaryCursorQuery(sampleQuery)}),
	leader:            mustEncode(&pgproto3.Query{String: binaryCursorQuery(leaderSampleQuery)}),
	count:             mustEncode(&pgproto3.Query{String: binaryCursorQuery(sampleQuery) + "; " + peersQuery}),
	countUnprivileged: mustEncode(&pgproto3.Query{String: binaryCursorQuery(sampleQuery) + "; " + dropPrivileges + "; " + peersQuery}),
}

// encodeExecute runs prepared statements in one transaction. Only the first one's answer is binary.
func encodeExecute(first string, more ...string) []byte {
	b := mustEncode(&pgproto3.Bind{PreparedStatement: first, ResultFormatCodes: []int16{pgproto3.BinaryFormat}}, &pgproto3.Execute{})
	for _, name := range more {
		b = append(b, mustEncode(&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{})...)
	}
	return append(b, mustEncode(&pgproto3.Sync{})...)
}

// binaryCursorQuery makes the answer to a simple query binary.
func binaryCursorQuery(sql string) string {
	return "DECLARE sample BINARY CURSOR FOR " + sql + "; FETCH sample"
}

// mustEncode is for constant messages, so an error is a bug.
func mustEncode(messages ...pgproto3.FrontendMessage) (b []byte) {
	for _, m := range messages {
		var err error
		if b, err = m.Encode(b); err != nil {
			panic(err)
		}
	}
	return b
}

// querySample asks for one sample and fills in what changes from one to the next. If peers is not nil, the same round
// trip fills it in too.
func (l *monitorConn) querySample(s *sample, peers *peerList) error {
	request, read := l.requests.full, (*sample).decodeRow
	switch {
	case peers != nil && peers.unprivileged:
		request = l.requests.countUnprivileged
	case peers != nil:
		request = l.requests.count
	case s.leader:
		request, read = l.requests.leader, (*sample).decodeLeaderRow
	}
	if err := l.beginRoundTrip(); err != nil {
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
		return errors.New("a sample without a row")
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && got && peers != nil && pg.SeverityUnlocalized == "ERROR" {
		peers.err, err = err, nil
	}
	return err
}

// decodeLeaderRow decodes the row of leaderSampleQuery.
func (s *sample) decodeLeaderRow(row [][]byte) error {
	ok := len(row) == 3 && len(row[0]) == 8 && len(row[1]) == 8
	if ok {
		s.snapshot, ok = topology.ParseSnapshot(row[2])
	}
	if !ok {
		return fmt.Errorf("a sample of %d columns, or with values of unexpected size: %x", len(row), row)
	}
	s.position.LSN = lsn.Normalize(lsn.LSN(binary.BigEndian.Uint64(row[0])), s.segmentSize)
	s.received = lsn.LSN(binary.BigEndian.Uint64(row[1]))
	return nil
}

// decodeRow decodes the row of statement. A follower that was never told to stream, but
// reads an archive, has received nothing, so that its third column is null.
func (s *sample) decodeRow(row [][]byte) error {
	if len(row) != 8 || len(row[0]) != 1 || len(row[1]) != 8 || len(row[2])%8 != 0 || len(row[3]) != 4 ||
		len(row[5]) != 1 || len(row[6]) != 1 || len(row[7]) != 1 {
		return fmt.Errorf("a sample of %d columns, or with values of unexpected size: %x", len(row), row)
	}
	var ok bool
	if s.snapshot, ok = topology.ParseSnapshot(row[4]); !ok {
		return fmt.Errorf("a sample with a snapshot of unexpected size: %x", row[4])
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
	// Without a receiver the answer may be an older timeline than was seen before.
	s.position.Timeline = max(s.position.Timeline, timeline)
	return nil
}
