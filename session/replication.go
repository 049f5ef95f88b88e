package session

import (
	"errors"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// parseReplicationParam reads the startup parameter of that name as ProcessStartupPacket
// (postmaster.c) does: "database" or a boolean, of which a beginning that is not
// ambiguous is enough (parse_bool in utils/adt/bool.c).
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

// serveReplication serves a replication connection ("Streaming Replication Protocol"
// in the manual): a connection of its own to the leader, whose bytes pass both
// ways unseen until either end closes. It returns an error always, which ends
// the session.
func (s *session) serveReplication(startup wire.Startup, c *login.Attempt) error {
	srv := s.srv
	defer srv.numReplication.Add(-1)
	if n, limit := srv.numReplication.Add(1), srv.options().Replications; n > int64(limit) {
		return &wire.Error{
			Code: sqlstate.TooManyConnections, Message: "too many replication connections",
			Hint: "The proxy's replication.max_connections is the limit.",
		}
	}
	s.connSpec = &connSpec{login: s.backendLogin(startup, c)}
	conn, err := s.dialLeader(s.connSpec.login)
	if err != nil {
		return err
	}
	s.serverConn, s.dedicatedTask, s.onLeader = conn, true, true // for a cancel request, and the warden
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
	up.buf.Filled(copy(up.buf.Space(), s.clientIn.Bytes())) // sent ahead of our greeting
	down.buf.Attach(s.loop.Borrow())
	defer func() {
		s.releaseBuffer(up.buf.Detach())
		s.releaseBuffer(down.buf.Detach())
	}()
	s.logConnect()
	greeting := newServerGreeting(conn.Params)
	if _, err := s.client.Write(s.appendLoginResponse(nil, greeting.forClient(nil))); err != nil {
		return errSessionEnded
	}
	return s.relayReplication(&up, &down)
}

// dialLeader opens a connection to the leader outside the pool, and waits up to
// LeaderWait for there to be one that answers.
func (s *session) dialLeader(login backend.Login) (conn *backend.Conn, err error) {
	err = s.withLeaderNode(func(node int) (err error) {
		conn, err = s.srv.pool.Dial(s.task, node, s.srv.board.View().Nodes[node].Address, login)
		if err == nil && !s.bindLeaderEpoch(node) {
			conn.Close()
			err = errLeaderChanged
		}
		return err
	})
	return conn, err
}

// relayStream is one direction of a relay.
type relayStream struct {
	from, to *reactor.Conn
	buf      wire.Buffer
	eof      bool // from has closed
}

// transfer carries what can be carried now.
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

// appendInterests appends what the direction waits for.
func (f *relayStream) appendInterests(interests []reactor.Interest) []reactor.Interest {
	if f.buf.Len() > 0 {
		interests = append(interests, reactor.Interest{Conn: f.to, Write: true})
	}
	if !f.eof && len(f.buf.Space()) > 0 {
		interests = append(interests, reactor.Interest{Conn: f.from})
	}
	return interests
}

// relayReplication carries both directions until one of them has ended.
func (s *session) relayReplication(up, down *relayStream) error {
	var buf [4]reactor.Interest
	for {
		if err := errors.Join(down.transfer(), up.transfer()); err != nil {
			return errSessionEnded
		}
		if s.srv.closing.Load() {
			return errSessionEnded // in the midst of a message, perhaps: there is no way to say anything
		}
		interests := down.appendInterests(up.appendInterests(buf[:0]))
		s.task.Wait(noDeadline, interests...)
	}
}
