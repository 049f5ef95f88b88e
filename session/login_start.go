package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// startSession attaches an authenticated session to its database and sends the login response. The
// first client with a given user, database and startup parameters waits until a server connection
// has been opened with them. The server thereby validates them and supplies the parameters that are
// reported to the client.
func (s *session) startSession(startup wire.Startup, c *login.Attempt) error {
	if err := s.waitIfPausedAtLogin(startup.Database); err != nil {
		return err
	}
	if err := s.requireFollowerAtLogin(); err != nil {
		return err
	}
	s.config = s.srv.options()
	policy := s.effectivePolicy(s.config, startup.Database, startup.User)
	s.policy.Current = s.srv.internReadPolicy(s.config, policy)
	s.policy.Base = s.policy.Current
	params, variables := variable.ExtractFromStartup(startup.Params)
	tokens, err := s.policy.ApplyStartup(variables)
	if err != nil {
		return err
	}
	settings, rest := greeting.SplitParams(params)
	if s.srv.options().NameHosts {
		greeting.AddHostToApplicationName(settings, c.Address())
	}
	startup.Params = rest
	s.source.SetLogin(s.backendLogin(startup, c))
	s.source.Spec.ClientUser = c.ClientUser
	found, err := c.Account()
	if err != nil {
		return err
	}
	account := greeting.CacheOf(found)
	s.source.Spec.MinDialTime, s.source.Spec.ClosedHomes = account.ChangedAt, &account.Closed
	if account.HasLoginTriggers { // login triggers must run on a connection opened for this login
		s.source.Spec.MinDialTime = topology.Now()
	}
	if !account.MayLogIn {
		if err := c.ProbeLogin(s.source.Spec.Login); err != nil {
			return err
		}
	}
	resolver := greeting.Resolver{Cache: account, Login: &s.source.Spec.Login, Fingerprint: &s.source.Spec.Fingerprint, Servers: (*greetingServers)(s), Recheck: s.srv.auth.RecheckInterval()}
	g, startupSettings, err := resolver.Resolve(settings, params)
	if err != nil {
		return err
	}
	if account.MayLogIn && !account.HasLoginTriggers { // in the other cases a server has just accepted this login, so no recheck is needed
		if err := c.VerifyServerAcceptsLogin(found, s.source.Spec.Login, s.source.Spec.Fingerprint); err != nil {
			return err
		}
	}
	s.source.Share(s.loopState.connSpecs)
	if !s.srv.noHomeConns.Load() {
		if s.pid, err = s.checkout.AssignHome(s.handleHomeConnLost); err != nil {
			return err
		}
	}
	if err := s.srv.registerSession(s, policy, startup.Version >= wire.Version32); err != nil {
		return err
	}
	o := g.ForClient(startupSettings)
	s.settings.Syntax, s.settings.Current = o.Syntax, o.Settings
	s.cacheDerivedSettings(o.ParseContext)
	s.poolMode = policy.Mode
	s.db, s.user = s.srv.getOrCreateDatabaseState(s.source.Spec.Login)
	s.statements = prepared.NewSet(s.db.statements)
	s.connectRequestState()
	if at := int64(account.ChangedAt); account.Altered && at > s.user.alteredAt.Load() {
		s.user.alteredAt.Store(at)
	}
	for name, value := range g.Settings.Values { // settings made by a login trigger
		if _, reported := g.Settings.Begun[name]; reported {
			s.settings.SetReported(name, value)
		}
	}

	s.logConnect()
	buf := s.loop.Borrow()
	defer s.loop.Return(buf)
	response := s.appendLoginResponse(buf[:0], o)
	if tokens != nil {
		authOKLen := len(wire.AppendAuthenticationOk(nil))
		if err := s.front.Write(response[:authOKLen]); err != nil { // drivers accept no notice before AuthenticationOk
			return err
		}
		if err := s.policy.Set(tokens, s.setToken); err != nil {
			return err
		}
		response = response[authOKLen:]
	}
	return s.front.Write(response)
}

// appendLoginResponse appends the messages from AuthenticationOk to the first ReadyForQuery.
func (s *session) appendLoginResponse(buf []byte, o *greeting.Client) []byte {
	messages := o.Messages
	if s.readOnlyEndpoint {
		messages = withInHotStandbyOn(messages)
	}
	buf = append(wire.AppendAuthenticationOk(buf), messages...)
	buf = wire.AppendBackendKeyData(buf, s.pid, []byte(s.cancelKey))
	return wire.AppendReadyForQuery(buf, wire.Idle)
}

// greetingServers implements greeting.Servers.
type greetingServers session

func (g *greetingServers) WithAnyConn(use func(*backend.Conn) error) error {
	return g.checkout.WithAnyConn(use)
}

func (g *greetingServers) AwaitLeader() bool {
	_, err := g.checkout.AwaitLeaderUntil(wait.After(g.srv.options().LeaderWait))
	return err == nil
}

func (g *greetingServers) HasWriteLease(node int) bool { return g.srv.mayWriteTo(node) }
