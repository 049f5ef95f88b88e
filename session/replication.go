package session

import (
	"errors"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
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
	s.connSpec = &connSpec{login: s.backendLogin(startup, c)}
	conn, err := s.dialLeader(s.connSpec.login)
	if err != nil {
		return err
	}
	s.serverConn, s.dedicatedTask, s.onLeader = conn, true, true // so that a cancel request or a leader change can find this connection
	defer func() {
		s.serverConn = nil
		conn.Close()
	}()
	if err := srv.registerSession(s, srv.options().policyFor(startup.Database, startup.User), startup.Version >= wire.Version32); err != nil {
		return err
	}
	srv.counters.Replications.Add(1)
	up := relayStream{from: s.client, to: conn.Net}
	down := relayStream{from: conn.Net, to: s.client}
	up.buf.Attach(s.loop.Borrow())
	up.buf.Filled(copy(up.buf.Space(), s.clientIn.Bytes())) // input that the client sent before the login response
	down.buf.Attach(s.loop.Borrow())
	defer func() {
		s.releaseBuffer(up.buf.Detach())
		s.releaseBuffer(down.buf.Detach())
	}()
	s.logConnect()
	greeting := newServerGreeting(conn.Params)
	if _, err := s.client.Write(s.appendLoginResponse(nil, greeting.withStartupSettings(nil))); err != nil {
		return errSessionEnded
	}
	return s.relayReplication(&up, &down)
}

// dialLeader opens a connection to the leader outside the pool. If no leader is reachable, it waits
// for one until the timeout Options.LeaderWait expires.
func (s *session) dialLeader(login backend.Login) (conn *backend.Conn, err error) {
	err = s.connectToLeaderWithRetry(func(node int) (err error) {
		conn, err = s.srv.pool.Dial(s.waiter.Task, node, s.srv.board.View().Nodes[node].Address, login)
		if err == nil && !s.recordLeaderEpoch(node) {
			conn.Close()
			err = errLeaderChanged
		}
		return err
	})
	return conn, err
}

// relayStream is one direction of a relayed replication connection.
type relayStream struct {
	from, to *reactor.Conn
	buf      wire.Buffer
	eof      bool // the source has closed its connection
}

// transfer reads and writes as much as it can without blocking. It returns errSessionEnded when the
// stream has ended or a write fails.
func (f *relayStream) transfer() error {
	if space := f.buf.Space(); len(space) > 0 && !f.eof && f.from.Readable() {
		n, err := f.from.TryRead(space)
		f.buf.Filled(n)
		f.eof = n == 0 && !errors.Is(err, reactor.ErrAgain)
	}
	if f.buf.Len() > 0 && f.to.Writable() {
		n, err := f.to.TryWrite(f.buf.Bytes())
		f.buf.Consume(n)
		if err != nil && !errors.Is(err, reactor.ErrAgain) {
			return errSessionEnded
		}
	}
	if f.eof && f.buf.Len() == 0 {
		return errSessionEnded
	}
	return nil
}

// appendInterests appends the socket events that the stream is waiting for.
func (f *relayStream) appendInterests(interests []reactor.Interest) []reactor.Interest {
	if f.buf.Len() > 0 {
		interests = append(interests, reactor.Interest{Conn: f.to, Write: true})
	}
	if !f.eof && len(f.buf.Space()) > 0 {
		interests = append(interests, reactor.Interest{Conn: f.from})
	}
	return interests
}

// relayReplication relays both directions until one of them ends or the proxy shuts down.
func (s *session) relayReplication(up, down *relayStream) error {
	var buf [4]reactor.Interest
	for {
		if err := errors.Join(down.transfer(), up.transfer()); err != nil {
			return errSessionEnded
		}
		if s.srv.closing.Load() {
			return errSessionEnded // a message may be partly relayed, so no error can be sent
		}
		interests := down.appendInterests(up.appendInterests(buf[:0]))
		s.waiter.Park(wait.Forever, interests...)
	}
}
