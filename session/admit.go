package session

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// admit makes the session one of its database, and tells the client all that it
// is told before its first request. The first client with certain login data
// waits for a server connection to be opened with them: the server checks them,
// and what it reports is what the client is told.
func (s *session) admit(startup wire.Startup, c *login.Attempt) error {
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
		nameHost(settings, c.Address())
	}
	startup.Params = rest
	s.aim(s.loginOf(startup, c))
	s.access.clientUser = c.ClientUser
	found, err := c.Account()
	if err != nil {
		return err
	}
	account := withCaches(found)
	s.access.since, s.access.closed = account.ChangedAt, &account.closed
	if account.HasLoginTriggers { // they run on a connection that is opened for this login
		s.access.since = topology.Now()
	}
	if !account.MayLogIn {
		if err := c.ProbeLogin(s.access.login); err != nil {
			return err
		}
	}
	g, brought, err := s.meet(account, settings, params)
	if err != nil {
		return err
	}
	if account.MayLogIn && !account.HasLoginTriggers { // otherwise a server has just accepted this login
		if err := c.Recheck(found, s.access.login, s.access.fingerprint); err != nil {
			return err
		}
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
		serving := func(v *topology.View) bool { return login.ServingNode(v) != noNode }
		if !s.awaitView(needLeader, serving, deadline) {
			return s.unserved(&wire.Error{Code: sqlstate.CannotConnectNow, Message: "no server is usable at the moment"})
		}
		err := connect(login.ServingNode(s.srv.board.View()))
		if err == nil {
			return nil
		}
		if !clienterr.IsUnreachable(err) && !errors.Is(err, errDeposed) || time.Now().After(deadline) {
			return clienterr.FromConnect(err)
		}
		if s.task.Sleep(leaderPause); s.srv.closing.Load() {
			return errClosed
		}
	}
}

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }
