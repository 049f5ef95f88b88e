package servers

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Identity distinguishes one running server from every other, mainly by the postmaster's start
// time, which a copy of the server's files does not include. Other properties are not enough: a
// base backup has the same system identifier and settings as its source, and hosts behind a load
// balancer can report the same address. A restart changes the identity. The zero value means
// unknown.
type Identity struct {
	Run  int64 // start time of the postmaster, in microseconds since the Unix epoch
	Port int   // the server's port setting; distinguishes servers that started together on one host

	// Physical is set instead of the other fields for a physical replication connection, which
	// cannot run SQL.
	Physical *Physical
}

// Physical is what a physical replication connection can learn about its server.
type Physical struct {
	System   uint64
	Timeline uint32
	Standby  bool // always false before PostgreSQL 14, which does not report it
}

func (i Identity) String() string {
	return fmt.Sprintf("started %s on port %d", time.UnixMicro(i.Run).UTC().Format("2006-01-02T15:04:05.000000Z"), i.Port)
}

// ErrWrongServer means that a connection reached a different server than the one that the proxy's
// health checks see at that address.
var ErrWrongServer = errors.New("the connection did not reach the server that the monitor watches")

// IdentityQuery returns the postmaster's start time and the port, which together identify a running
// server. Its result does not depend on the session's settings: all names are qualified, and the
// time is in binary form. It also sets the isolation level, because a hot standby refuses a
// serializable transaction. The statements run in one implicit transaction, so they leave nothing
// in the session.
const IdentityQuery = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; SELECT " + IdentityColumns

// IdentityColumns is the select list of IdentityQuery.
const IdentityColumns = "pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex'), pg_catalog.current_setting('port')"

// CheckpointQuery returns the LSN of the latest checkpoint as a number. A leader writes a checkpoint at
// the end of its WAL when it shuts down or recovers from a crash. So after a restart, this LSN shows how
// much WAL the server began with, whatever its clients have written since.
const CheckpointQuery = "SELECT (checkpoint_lsn - '0/0')::bigint FROM pg_control_checkpoint()"

// postgresEpoch is 2000-01-01, from which PostgreSQL counts, in microseconds since the Unix epoch.
const postgresEpoch = 946_684_800_000_000

// ParseIdentity reads the row that IdentityQuery returns.
func ParseIdentity(row []string) (Identity, error) {
	if len(row) == 2 && len(row[0]) == 16 {
		started, err1 := strconv.ParseUint(row[0], 16, 64)
		port, err2 := strconv.ParseUint(row[1], 10, 16)
		if run := int64(started) + postgresEpoch; err1 == nil && err2 == nil && run != 0 {
			return Identity{Run: run, Port: int(port)}, nil
		}
	}
	return Identity{}, fmt.Errorf("unexpected response to the query for the server's identity: %.40q", row)
}

// parseIdentifySystemRow reads the row that IDENTIFY_SYSTEM returns.
func parseIdentifySystemRow(row []string, standby bool) (Identity, error) {
	if len(row) >= 2 {
		system, err1 := strconv.ParseUint(row[0], 10, 64)
		timeline, err2 := strconv.ParseUint(row[1], 10, 32)
		if err1 == nil && err2 == nil {
			return Identity{Physical: &Physical{System: system, Timeline: uint32(timeline), Standby: standby}}, nil
		}
	}
	return Identity{}, fmt.Errorf("unexpected response to IDENTIFY_SYSTEM: %.40q", row)
}

// identityRequest is the state of a connection's query for the server's identity.
type identityRequest struct {
	pending  bool // the query was queued, and its response has not been read yet
	physical bool
	identity Identity
	err      error
}

// RequestIdentity queues the query for the server's identity without flushing it, so that it shares
// a round trip with the caller's first query. The caller must call ReadIdentity before it reads any
// other response. The argument is the value of the connection's startup parameter "replication".
func (c *Conn) RequestIdentity(replication string) {
	c.request = identityRequest{pending: true, physical: isPhysicalReplication(replication)}
	sql := IdentityQuery
	if c.request.physical {
		sql = "IDENTIFY_SYSTEM"
	}
	c.Frontend.Send(&pgproto3.Query{String: sql})
}

// isPhysicalReplication reports whether a value of the startup parameter "replication" requests physical
// replication. The server must already have accepted the value.
func isPhysicalReplication(replication string) bool {
	v := strings.ToLower(replication)
	return v == "on" || v != "" && strings.ContainsRune("ty1", rune(v[0]))
}

// ReadIdentity sends the queued query for the server's identity and reads the response, if such a
// query is pending. It returns an error only if the connection failed. Call the Identity method to
// get the result.
func (c *Conn) ReadIdentity() error {
	r := &c.request
	if !r.pending {
		return nil
	}
	r.pending = false
	var row []string
	var refused error
	for err := c.Frontend.Flush(); ; {
		var msg pgproto3.BackendMessage
		if err == nil {
			msg, err = c.Frontend.Receive()
		}
		if err != nil {
			r.err = errors.Join(refused, err)
			return r.err
		}
		switch msg := msg.(type) {
		case *pgproto3.DataRow:
			row = row[:0]
			for _, value := range msg.Values {
				row = append(row, string(value))
			}
		case *pgproto3.ErrorResponse:
			refused = identityQueryError(msg)
		case *pgproto3.ReadyForQuery:
			switch {
			case refused != nil:
				r.err = refused
			case r.physical:
				r.identity, r.err = parseIdentifySystemRow(row, c.ServerParams["in_hot_standby"] == "on")
			default:
				r.identity, r.err = ParseIdentity(row)
			}
			return nil
		}
	}
}

// identityQueryError converts the server's error for the identity query. It adds a hint for a
// missing privilege, because the client did not send that query itself.
func identityQueryError(msg *pgproto3.ErrorResponse) error {
	err := pgconn.ErrorResponseToPgError(msg)
	if err.Code == sqlstate.InsufficientPrivilege {
		err.Hint = "lsnproxy calls this function on every new connection to verify which server it has reached. Grant EXECUTE on it to the role."
	}
	return err
}

// Identity returns the server's identity, or the error of the query for it. ReadIdentity must have
// been called first.
func (c *Conn) Identity() (Identity, error) { return c.request.identity, c.request.err }
