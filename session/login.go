package session

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// identity is who the client is, and what it has proved.
type identity struct {
	entered bool // it has proved who it is, and counts
	greeted bool // it has logged in
	mode    Mode

	pid uint32 // what the client was told, for cancelling
	key string // likewise

	db     *database
	user   *user
	access *access
}

// login speaks the start of the protocol ("Start-up" in the manual) until the
// client is ready to ask. Nobody has proved anything yet, so what it may send is
// short and the time it has is bounded.
func (s *session) login() error {
	_ = s.client.SetReadDeadline(s.begun.Add(s.srv.options().LoginTimeout))
	startup, err := s.readStartup()
	if err != nil {
		return err
	}
	if err := s.negotiate(startup); err != nil {
		return err
	}
	c, err := s.claimOf(startup)
	if err != nil {
		return err
	}
	if err = s.requireTLS(c); err == nil && !c.console {
		err = s.awaitServers(c.database)
	}
	if err == nil {
		err = s.authenticate(c)
	}
	if err == nil {
		err = s.letIn(startup, c)
	}
	s.report(c, err)
	return err
}

// letIn gives a client what it has come for, once it has proved who it is.
func (s *session) letIn(startup wire.Startup, c *claim) error {
	_ = s.client.SetReadDeadline(time.Time{})
	s.facade = nil
	if c.console {
		return s.console(startup)
	}
	s.entered = true
	if n, limit := s.srv.entered.Add(1), s.srv.options().Clients; limit > 0 && n > int64(limit) {
		return &wire.Error{Code: "53300", Message: "sorry, too many clients already"}
	}
	if c.replicates {
		return s.replicate(startup, c)
	}
	return s.admit(startup, c)
}

// loginOf is what the proxy logs in to servers with, in the client's name.
func (s *session) loginOf(startup wire.Startup, c *claim) backend.Login {
	return backend.Login{
		User: startup.User, Secret: s.srv.gate.secretOf(startup.User), Database: startup.Database, Params: startup.Params,
		DBName: c.dbname, TLS: s.srv.options().Monitor.TLS,
	}
}

// readStartup reads packets until one carries a protocol version.
func (s *session) readStartup() (wire.Startup, error) {
	if err := s.answerDirect(); err != nil {
		return wire.Startup{}, err
	}
	asked := make(map[uint32]bool, 2)
	for {
		packet, err := s.readPacket()
		if err != nil {
			return wire.Startup{}, err
		}
		code := wire.StartupCode(packet)
		if asked[code] { // as a version, which is none
			return wire.Startup{}, unsupported(code)
		}
		switch code {
		case wire.SSLRequestCode, wire.GSSENCRequestCode:
			asked[code] = true
			s.in.Consume(len(packet))
			if s.in.Len() > 0 { // bytes sent ahead of our answer: see CVE-2021-23214
				return wire.Startup{}, &wire.Error{Code: "08P01", Message: "received unencrypted data after SSL request"}
			}
			if code == wire.SSLRequestCode {
				err = s.answerSSL()
			} else if _, err = s.client.Write([]byte{'N'}); err != nil {
				err = errEnd
			}
			if err != nil {
				return wire.Startup{}, err
			}
		case wire.CancelRequestCode:
			s.passCancel(packet)
			return wire.Startup{}, errEnd
		default:
			startup, err := wire.ParseStartup(packet)
			s.in.Consume(len(packet))
			if err != nil {
				return startup, &wire.Error{Code: "08P01", Message: err.Error()}
			}
			startup.User, startup.Database = cutName(startup.User), cutName(startup.Database)
			return startup, nil
		}
	}
}

// readPacket reads one packet of the start, which has no type byte. It stays in
// the buffer.
func (s *session) readPacket() ([]byte, error) {
	for {
		size, ok, err := wire.StartupLen(s.in.Bytes())
		if err != nil {
			return nil, errEnd // not PostgreSQL at all, most likely: say nothing, as PostgreSQL
		}
		if ok && s.in.Len() >= size {
			return s.in.Bytes()[:size], nil
		}
		if err := s.listen(); err != nil {
			return nil, err
		}
	}
}

// cutName cuts what is longer than any name, as ProcessStartupPacket does.
func cutName(name string) string { return name[:min(len(name), maxName)] }

// negotiate settles the protocol version: 3.0 and 3.2 are spoken, a newer minor
// version is talked down, and protocol options are declined.
func (s *session) negotiate(startup wire.Startup) error {
	if startup.Version>>16 != 3 {
		return unsupported(startup.Version)
	}
	version := min(startup.Version, wire.Version32)
	if version == startup.Version && len(startup.Options) == 0 {
		return nil
	}
	_, err := s.client.Write(wire.AppendNegotiate(nil, version, startup.Options))
	if err != nil {
		return errEnd
	}
	return nil
}

func unsupported(version uint32) error {
	return &wire.Error{
		Code:    "0A000",
		Message: fmt.Sprintf("unsupported frontend protocol %d.%d: server supports 3.0 to 3.2", version>>16, version&0xffff),
	}
}

// admit makes the session one of its database, and tells the client all that it
// is told before its first request. The first client with certain login data
// waits for a server connection to be opened with them: the server checks them,
// and what it reports is what the client is told.
func (s *session) admit(startup wire.Startup, c *claim) error {
	if err := s.enterDatabase(startup.Database); err != nil {
		return err
	}
	s.taken = s.srv.options()
	policy := s.taken.policyOf(startup.Database, startup.User)
	s.policy = s.srv.readsOf(s.taken, policy)
	s.base = s.policy
	params, variables := variable.FromStartup(startup.Params)
	tokens, err := s.startVariables(variables)
	if err != nil {
		return err
	}
	settings, rest := splitStartup(params)
	if s.srv.options().NameHosts {
		nameHost(settings, c.address())
	}
	startup.Params = rest
	s.aim(s.loginOf(startup, c))
	account := c.account
	if account == nil || time.Since(c.asked) > accountFresh { // a client may take its time to prove itself
		if account, err = s.srv.accounts.account(s, c.key); err != nil {
			return err
		}
	}
	s.access.since = account.since
	if !account.open {
		if err := s.knock(); err != nil {
			return err
		}
	}
	g, brought, err := s.meet(account, settings, params)
	if err != nil {
		return err
	}
	s.shareAccess()
	if err := s.moveIn(); err != nil {
		return err
	}
	if err := s.srv.register(s, policy, startup.Version >= wire.Version32); err != nil {
		return err
	}
	o := g.with(brought)
	s.dialect, s.settings = o.dialect, o.settings
	s.noteSettings(o.meaning)
	s.mode = policy.Mode
	s.db, s.user = s.srv.enter(s.access.login)
	for name, value := range g.settings.Values { // that a trigger has set
		if _, reported := g.settings.Begun[name]; reported {
			s.inform(name, value)
		}
	}

	s.noteConnected()
	room := s.loop.Borrow()
	defer s.loop.Return(room)
	hello := s.appendHello(room[:0], o)
	if tokens != nil {
		admitted := len(wire.AppendAuthenticationOk(nil))
		if _, err := s.client.Write(hello[:admitted]); err != nil { // it takes no notice before
			return errEnd
		}
		if err := s.setVariables(tokens); err != nil {
			return err
		}
		hello = hello[admitted:]
	}
	if _, err := s.client.Write(hello); err != nil {
		return errEnd
	}
	return nil
}

// appendHello appends all that a client is told before its first request.
func (s *session) appendHello(hello []byte, o *opening) []byte {
	hello = append(wire.AppendAuthenticationOk(hello), o.told...)
	hello = wire.AppendBackendKeyData(hello, s.pid, []byte(s.key))
	return wire.AppendReadyForQuery(hello, wire.Idle)
}

// withServing calls connect with the number of a node that serves, the leader if there is
// one, again for as long as LeaderWait while it finds no server there.
func (s *session) withServing(connect func(node int) error) error {
	deadline := time.Now().Add(s.srv.options().LeaderWait)
	for {
		serving := func(v *topology.View) bool { return firstServing(v) != noNode }
		if !s.awaitView(needLeader, serving, deadline) {
			return s.unserved(&wire.Error{Code: "57P03", Message: "no server is usable at the moment"})
		}
		err := connect(firstServing(s.srv.board.View()))
		if err == nil {
			return nil
		}
		if !unreachable(err) && !errors.Is(err, errDeposed) || time.Now().After(deadline) {
			return tellConnect(err)
		}
		if s.task.Sleep(leaderPause); s.srv.closing.Load() {
			return errClosed
		}
	}
}

// firstServing returns the leader, or else a usable follower.
func firstServing(v *topology.View) int {
	if v.Leader != topology.NoLeader {
		return v.Leader
	}
	return placement.Pick(v, placement.Ask{Stay: noNode}).Node
}

// knock has a server decide whether the client may log in at all. Its connections that are
// there are for the sessions that are.
func (s *session) knock() error {
	if err := s.dialServing(s.access.login, func(*backend.Conn) {}); err != nil {
		return tellConnect(err)
	}
	return nil
}

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }
