package session

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// parseReplicationParam reports whether the startup parameters request a replication connection.
// Like ProcessStartupPacket (postmaster.c), it accepts "database" or any unambiguous prefix of a
// boolean (parse_bool in utils/adt/bool.c).
func parseReplicationParam(params []wire.Param) (bool, error) {
	requested := false
	for _, p := range params {
		if p.Name != "replication" {
			continue
		}
		v := strings.ToLower(p.Value)
		isPrefixOf := func(word string, minLen int) bool { return len(v) >= minLen && strings.HasPrefix(word, v) }
		switch {
		case p.Value == "database", isPrefixOf("true", 1), isPrefixOf("yes", 1), v == "on", v == "1":
			requested = true
		case isPrefixOf("false", 1), isPrefixOf("no", 1), isPrefixOf("off", 2), v == "0":
			requested = false
		default:
			return false, &wire.Error{
				Severity: "FATAL", Code: sqlstate.InvalidParameterValue, Message: `invalid value for parameter "replication": "` + p.Value + `"`,
				Hint: `Valid values are: "false", 0, "true", 1, "database".`,
			}
		}
	}
	return requested, nil
}

// serveReplication serves a replication connection ("Streaming Replication Protocol" in the
// PostgreSQL manual). It opens a dedicated connection to the leader and relays bytes in both
// directions, without parsing them, until either side closes. It always returns an error, which
// ends the session.
func (s *session) serveReplication(startup wire.Startup, c *login.Attempt) error {
	srv := s.srv
	defer srv.numReplication.Add(-1)
	if n, limit := srv.numReplication.Add(1), srv.options().Replications; n > int64(limit) {
		return &wire.Error{
			Code: sqlstate.TooManyConnections, Message: "too many replication connections",
			Hint: "Increase replication.max_connections in the proxy's configuration.",
		}
	}
	s.source.Spec = &checkout.Spec{Login: s.backendLogin(startup, c)}
	conn, err := s.checkout.DialLeader(s.source.Spec.Login)
	if err != nil {
		return err
	}
	s.held.Conn, s.dedicatedTask, s.held.OnLeader = conn, true, true // so that a cancel request or a leader change can find this connection
	defer func() {
		s.held.Conn = nil
		conn.Close()
	}()
	if err := srv.registerSession(s, srv.options().policyFor(startup.Database, startup.User), startup.Version >= wire.Version32); err != nil {
		return err
	}
	srv.counters.Replications.Add(1)
	s.logConnect()
	s.front.Pipe(conn.Net, s.appendLoginResponse(nil, greeting.New(conn.Params).ForClient(nil)), srv.closing.Load)
	return errSessionEnded
}
