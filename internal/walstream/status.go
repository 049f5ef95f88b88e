package walstream

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// State is the state of a Stream.
type State string

// The states of a Stream.
const (
	Off         State = "off"        // streaming is disabled in the configuration, or there is no follower
	Connecting  State = "connecting" // at the start, after an interruption, and while there is no leader
	Streaming   State = "streaming"
	Unavailable State = "unavailable" // streaming cannot start until an operator changes something on the leader
)

// States lists all states.
var States = []State{Off, Connecting, Streaming, Unavailable}

// Status says whether the stream is in use.
type Status struct {
	State  State
	Reason string // why the stream is not running
	Hint   string // what an operator can do to make the stream run
}

// Stat is the status and the counters of a Stream.
type Stat struct {
	Status
	freshness.Stat
	Position lsn.Position // position up to which WAL has been decoded
	Bytes    uint64       // bytes of WAL received
	LagBytes uint64       // bytes flushed on the leader but not yet received, as of the last message
	Restarts uint64
}

// Stat returns the status and the counters.
func (s *Stream) Stat() Stat {
	stat := Stat{Stat: s.tracker.Stat(), Position: s.Decoded(), Bytes: s.bytes.Load(), LagBytes: s.lagBytes.Load(), Restarts: max(s.starts.Load(), 1) - 1}
	s.mu.Lock()
	defer s.mu.Unlock()
	stat.Status = s.mu.status
	return stat
}

var (
	errDisabled      = errors.New("it is turned off in the configuration")
	errNoLeader      = errors.New("there is no leader")
	errNoFollower    = errors.New("no follower is configured")
	errLeaderChanged = errors.New("the leader has changed")
	errEnded         = errors.New("the leader has ended the stream")
	errFarBehind     = errors.New("the stream fell too far behind the leader")
)

// statusFromError returns a Status that explains why the stream has stopped or did not start. The user
// argument is the role that the stream connects as.
func statusFromError(err error, user string) Status {
	status := Status{State: Unavailable, Reason: err.Error()}
	refusal, refused := errors.AsType[*pgconn.PgError](err)
	shortage, short := errors.AsType[*senderShortageError](err)
	_, unsupported := errors.AsType[*wal.VersionError](err)
	role := `"` + strings.ReplaceAll(user, `"`, `""`) + `"`
	hba := fmt.Sprintf("add `host replication %s <address of the proxy> scram-sha-256` to pg_hba.conf on every server", role)
	switch {
	case errors.Is(err, errDisabled), errors.Is(err, errNoFollower):
		status.State = Off
	case short:
		status.Hint = fmt.Sprintf("raise max_wal_senders to at least %d on every server, followers first", shortage.needed)
	case unsupported:
		status.Hint = "upgrade lsnproxy to a release that supports this version of PostgreSQL"
	case errors.Is(err, errNoPrivilege):
		status.Reason = fmt.Sprintf("the role %s lacks the REPLICATION attribute", role)
		status.Hint = fmt.Sprintf("run `ALTER ROLE %s REPLICATION`, and %s", role, hba)
	case refused && (refusal.Code == sqlstate.InsufficientPrivilege || strings.HasPrefix(refusal.Code, "28")) && errors.Is(err, errReplicationLogin):
		status.Reason, status.Hint = refusal.Message, hba
	default:
		status.State = Connecting
	}
	return status
}

// setStatus publishes a status, and logs it if it has changed.
func (s *Stream) setStatus(status Status) {
	s.mu.Lock()
	was := s.mu.status
	s.mu.status = status
	s.mu.Unlock()
	switch {
	case status == was:
	case status.State == Streaming:
		s.o.Log.Info("streaming the leader's WAL: reads wait only for commits on their own tables")
	case status.State == Unavailable:
		s.o.Log.Warn("cannot stream the leader's WAL: reads stay correct, but fewer run on followers", "why", status.Reason, "hint", status.Hint)
	case was.State == Streaming:
		s.o.Log.Info("the WAL stream has stopped", "why", status.Reason)
	default:
		s.o.Log.Debug("the WAL stream is not connected", "why", status.Reason)
	}
}
