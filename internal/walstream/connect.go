package walstream

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

const connectTimeout = 10 * time.Second

// reservedSenders is how many WAL senders are left free besides those for followers. pg_basebackup needs two.
const reservedSenders = 2

var (
	errNoPrivilege      = errors.New("the role lacks the REPLICATION attribute")
	errReplicationLogin = errors.New("replication connection")
)

// replicationConn is a replication connection that is ready for START_REPLICATION.
type replicationConn struct {
	*servers.Conn
	timeline, number uint32 // as in streamTarget
	config           wal.Config
}

func (c *replicationConn) close() {
	_ = c.SetDeadline(time.Now().Add(time.Second))
	c.Frontend.Send(&pgproto3.Terminate{})
	_ = c.Frontend.Flush()
	_ = c.Close()
}

// connect opens the replication connection. Such a connection cannot run SQL, so an ordinary
// connection is opened too. That connection verifies the server's identity, and finds the
// replication connection among the server's WAL senders.
func (s *Stream) connect(ctx context.Context, target streamTarget) (*replicationConn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	line, err := s.openLeaderQueryConn(ctx, target)
	if err != nil {
		return nil, err
	}
	defer line.Close()
	if err := checkSpareWALSender(ctx, line, 0, s.followerCount()); err != nil {
		return nil, err
	}
	verify := s.o.Watch.Verifier(target.node)
	c, err := openReplication(ctx, s.o.Board.View().Nodes[target.node].Address, s.o.Login(), s.limits.senderTimeout)
	if err != nil {
		return nil, err
	}
	c.timeline, c.number = target.timeline, target.number
	stop := context.AfterFunc(ctx, func() { _ = c.Socket.Close() })
	defer stop()
	if err = c.verifyServerIdentity(verify); err == nil {
		err = checkSpareWALSender(ctx, line, c.PID, s.followerCount()) // other proxies may have connected at the same time
	}
	if err == nil {
		c.config, err = queryStartLSN(ctx, line)
	}
	if err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

// openReplication opens a physical replication connection. A short senderTimeout bounds how long a frozen or
// unreachable proxy can delay a shutdown of the leader.
func openReplication(ctx context.Context, address string, login backend.Login, senderTimeout time.Duration) (*replicationConn, error) {
	conn, err := servers.OpenInternal(ctx, address, &servers.Login{
		User: login.User, Password: login.Password, Secret: login.Secret, TLS: login.TLS,
		Parameters: map[string]string{
			"replication": "true", "application_name": servers.StreamName,
			"wal_sender_timeout": strconv.FormatInt(senderTimeout.Milliseconds(), 10),
		},
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errReplicationLogin, err)
	}
	return &replicationConn{Conn: conn}, nil
}

func (c *replicationConn) verifyServerIdentity(check func(servers.Identity) error) error {
	c.RequestIdentity("true")
	if err := c.ReadIdentity(); err != nil {
		return err
	}
	identity, err := c.Identity()
	if err != nil {
		return err
	}
	return check(identity)
}

// openLeaderQueryConn opens an ordinary connection to the leader, and verifies its identity.
func (s *Stream) openLeaderQueryConn(ctx context.Context, target streamTarget) (*backend.Line, error) {
	login := s.o.Login()
	login.Verify = s.o.Watch.Verifier(target.node)
	return backend.OpenInternal(ctx, s.o.Board.View().Nodes[target.node].Address, login)
}

// queryNumbers runs a query that returns one row of count unsigned integers.
func queryNumbers(ctx context.Context, line *backend.Line, sql string, count int) ([]uint64, error) {
	rows, err := line.Ask(ctx, sql)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || len(rows[0]) != count {
		return nil, fmt.Errorf("unexpected query result from the leader: %.40q", rows)
	}
	numbers := make([]uint64, count)
	for i, text := range rows[0] {
		if numbers[i], err = strconv.ParseUint(text, 10, 64); err != nil {
			return nil, err
		}
	}
	return numbers, nil
}

// queryStartLSN chooses where the stream starts: at the page that the leader is flushing.
func queryStartLSN(ctx context.Context, line *backend.Line) (wal.Config, error) {
	row, err := queryNumbers(ctx, line, `SELECT pg_current_wal_flush_lsn() - '0/0',
 pg_size_bytes(current_setting('wal_segment_size')), current_setting('wal_block_size')`, 3)
	if err != nil {
		return wal.Config{}, err
	}
	next, err := queryNumbers(ctx, line, wal.NextXIDQuery, 1)
	if err != nil {
		return wal.Config{}, err
	}
	return wal.Config{Start: lsn.LSN(row[0] &^ (row[2] - 1)), SegmentSize: row[1], BlockSize: row[2], NextXID: uint32(next[0])}, nil
}

// senderShortageError is the error for a leader that has no WAL sender to spare after those reserved for
// followers and base backups.
type senderShortageError struct{ limit, needed uint64 }

func (e *senderShortageError) Error() string {
	return fmt.Sprintf("max_wal_senders is %d, which leaves none to spare after the followers and a base backup", e.limit)
}

// sendersQuery counts three kinds of WAL senders: those that serve proxies' WAL streams, all
// others, and those with a given process ID. If too many proxies stream, the ones with the highest
// process IDs must disconnect. So the first count includes only process IDs up to the given one.
const sendersQuery = `SELECT current_setting('max_wal_senders'),
 count(*) FILTER (WHERE application_name = '` + servers.StreamName + `' AND (pid <= %[1]d OR %[1]d = 0)),
 count(*) FILTER (WHERE application_name <> '` + servers.StreamName + `'),
 count(*) FILTER (WHERE application_name = '` + servers.StreamName + `' AND pid = %[1]d),
 (SELECT (rolreplication OR rolsuper)::int FROM pg_roles WHERE rolname = session_user)
FROM pg_stat_replication`

// checkSpareWALSender returns an error unless the leader has a WAL sender to spare. pid is the process ID
// of this stream's WAL sender, or 0 if it has none yet.
func checkSpareWALSender(ctx context.Context, line *backend.Line, pid uint32, followers int) error {
	row, err := queryNumbers(ctx, line, fmt.Sprintf(sendersQuery, pid), 5)
	if err != nil {
		return err
	}
	limit, streams, others, found, permitted := row[0], row[1], row[2], row[3] == 1, row[4] == 1
	switch {
	case !permitted:
		return errNoPrivilege
	case pid == 0:
		streams++
	case !found:
		return servers.ErrWrongServer
	}
	// A follower that is disconnected will need its sender again.
	if needed := streams + max(others, uint64(followers)) + reservedSenders; needed > limit {
		return &senderShortageError{limit, needed}
	}
	return nil
}

func (s *Stream) followerCount() int { return s.o.Board.View().Servers() - 1 }

// watchSpareWALSenders repeats checkSpareWALSender until ctx ends, or until the stream must give up its WAL sender.
func (s *Stream) watchSpareWALSenders(ctx context.Context, target streamTarget, pid uint32) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(s.limits.senderCheck):
		}
		limited, cancel := context.WithTimeout(ctx, connectTimeout)
		line, err := s.openLeaderQueryConn(limited, target)
		if err == nil {
			err = checkSpareWALSender(limited, line, pid, s.followerCount())
			line.Close()
		}
		cancel()
		// Any other error does not stop the stream, because the leader may merely have no free
		// ordinary connections.
		if _, short := errors.AsType[*senderShortageError](err); short || errors.Is(err, errNoPrivilege) {
			return err
		}
	}
}
