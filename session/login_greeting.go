package session

import (
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// cachedAccount combines a login.Account with the data that sessions cache for that role and
// database. When the role or database changes in the catalog, the login.Account is replaced and the
// cached data is dropped with it.
type cachedAccount struct {
	*login.Account
	closed disconnectedClientPIDs

	mu              sync.Mutex
	greetings       boundedCache[string, *serverGreeting] // server login responses, keyed by user and startup parameters; guarded by mu
	checkedSettings boundedCache[string, checkedSettings] // results of validating startup settings, keyed by those settings; guarded by mu
}

// getOrCreateCachedAccount returns the cache that all clients of the given account share, and creates it on
// first use.
func getOrCreateCachedAccount(a *login.Account) *cachedAccount {
	return a.GetOrCreateCallerData(func() any { return &cachedAccount{Account: a} }).(*cachedAccount)
}

// maxServerGreetings limits an account's server greetings, each of which has a cache of its own. Only
// startup parameters that SET cannot apply need another greeting.
const maxServerGreetings = 32

// serverGreeting holds the parameters and notices that a server sends at login, and the resulting
// initial settings, before any client's startup settings are applied. Event loops share it. It is
// immutable except for the map byStartupSettings, which mu guards.
type serverGreeting struct {
	reportedNames []string // names of the reported parameters, in the server's spelling
	notices       []byte   // the NoticeResponse messages that the server sent at login
	syntax        sqltext.Syntax
	settings      *backend.Settings

	mu                sync.Mutex
	byStartupSettings boundedCache[string, *clientGreeting] // cached login responses, keyed by the client's startup settings
}

// clientGreeting is the login response for a client: the server's parameters and notices, with the
// client's startup settings applied. It is immutable, and clients with equal startup settings share
// it.
type clientGreeting struct {
	settings     *backend.Settings
	syntax       sqltext.Syntax
	parseContext string // identifies the values of the settings that affect how statements are parsed
	messages     []byte // the notices, and a ParameterStatus for every reported parameter
}

// newServerGreeting builds the server's part of the login response from the ParameterStatus values
// that the server has reported.
func newServerGreeting(params map[string]string) *serverGreeting {
	g := &serverGreeting{reportedNames: sortedKeys(params), syntax: sqltext.DefaultSyntax, settings: &backend.Settings{Begun: make(map[string]string, len(params)), AtParse: noParseSettings}}
	for name, value := range params {
		if name == "in_hot_standby" {
			value = "off" // the session can write, even if these parameters came from a follower
		}
		g.syntax.ApplyParameter(name, value)
		g.settings.Begun[strings.ToLower(name)] = value
	}
	return g
}

// resolveStartupSettings returns the server's login response for the account, and the client's
// startup settings in the form that SHOW prints. The params argument holds all startup parameters;
// the settings argument holds the subset that might be applied with SET. If SET cannot apply them,
// the session uses connections that are opened with all startup parameters. The server then
// validates them, and the client gets the server's error.
func (s *session) resolveStartupSettings(a *cachedAccount, settings map[string]string, params []wire.Param) (g *serverGreeting, startupSettings map[string]string, err error) {
	s.connSpec.login.Triggers = a.HasLoginTriggers
	if _, hasDateStyle := settings["datestyle"]; !(hasDateStyle && a.HasDateStyle) && !a.HasLoginTriggers {
		if g, err = s.loadServerGreeting(a); err != nil {
			return nil, nil, err
		}
		var ok bool
		if startupSettings, ok, err = s.checkStartupSettings(a, settings); ok || err != nil {
			return g, startupSettings, err
		}
	}
	startupSettings = nil
	// Any server accepts a plain application_name, so clients that differ only in this name can
	// share connections.
	if name := settings["application_name"]; !a.HasLoginTriggers && isPlainApplicationName(name) {
		others := slices.DeleteFunc(slices.Clone(params), func(p wire.Param) bool { return p.Name == "application_name" })
		if len(others) < len(params) {
			params, startupSettings = others, map[string]string{"application_name": name}
		}
	}
	s.connSpec.login.Params = params
	s.connSpec.fingerprint = loginFingerprint(s.connSpec.login.User, params)
	g, err = s.loadServerGreeting(a)
	return g, startupSettings, err
}

// loadServerGreeting returns the parameters and notices that a server sends for the session's
// login, from the cache or from a server connection. The result is not cached if there are login
// triggers, which may behave differently at each login.
func (s *session) loadServerGreeting(a *cachedAccount) (*serverGreeting, error) {
	key := s.connSpec.fingerprint
	a.mu.Lock()
	g := a.greetings.entries[key]
	a.mu.Unlock()
	if g != nil {
		return g, nil
	}
	g, dialed, fenced, err := s.readServerGreeting()
	if err == nil && fenced { // the session would stay read-only on the next leader
		if _, noLeader := s.awaitLeaderUntil(wait.After(s.srv.options().LeaderWait)); noLeader == nil {
			g, dialed, fenced, err = s.readServerGreeting()
		}
	}
	if err != nil || a.HasLoginTriggers {
		return g, err
	}
	a.RecordSuccessfulServerLogin(s.connSpec.login, key, dialed)
	if !fenced {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.greetings.put(key, g, maxCacheBytes/maxServerGreetings)
	}
	return g, nil
}

// readServerGreeting takes the greeting from a server connection, which was opened at the returned instant.
func (s *session) readServerGreeting() (g *serverGreeting, dialed topology.Instant, mayBeFenced bool, err error) {
	err = s.withAnyConn(func(c *backend.Conn) (err error) {
		if !paramsValidlyEncoded(c.Params) {
			return clienterr.ErrUnexpectedResponse
		}
		g, dialed, mayBeFenced = newServerGreeting(c.Params), c.Dialed, false
		g.notices = c.Notices
		g.settings.Others, g.settings.Values = c.Others, c.Triggered
		for name := range c.Triggered {
			if _, reported := g.settings.Begun[name]; reported {
				g.settings.Begun[name] = c.Others[name]
			}
		}
		if g.settings.Begun[readOnlySetting] == "on" {
			g.settings.Begun[readOnlySetting], mayBeFenced, err = s.checkReadOnlyDefault(c)
		}
		return err
	})
	return g, dialed, mayBeFenced, err
}

const readOnlySetting = "default_transaction_read_only"

// readOnlySourceQuery returns off, or the source of the connection's default.
const readOnlySourceQuery = "BEGIN ISOLATION LEVEL READ COMMITTED; RESET " + readOnlySetting +
	"; SELECT CASE WHEN setting::boolean THEN source ELSE 'off' END FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) '" + readOnlySetting + "'"

// checkReadOnlyDefault is for a connection that began read-only. It returns the default's present value, and whether a
// leader change may have set it. Only the write lease shows that a server is not a former leader.
func (s *session) checkReadOnlyDefault(c *backend.Conn) (value string, mayBeFenced bool, err error) {
	_, leads := s.srv.leaderEpochIfWritable(c.Node)
	source, err := s.queryAndRollBack(c, readOnlySourceQuery)
	if source == "off" {
		return "off", false, err
	}
	return "on", !leads && (source == "configuration file" || source == ""), err // empty if the role may not read pg_settings
}

// paramsValidlyEncoded reports whether the parameter values are valid UTF-8, if client_encoding is
// UTF8. Invalid values would be sent to every client, and to the server whenever a session's
// settings are applied.
func paramsValidlyEncoded(params map[string]string) bool {
	if params["client_encoding"] != "UTF8" {
		return true
	}
	for _, value := range params {
		if !utf8.ValidString(value) {
			return false
		}
	}
	return true
}

// withStartupSettings returns the login response for a client with the given startup settings. The result is
// cached.
func (g *serverGreeting) withStartupSettings(startupSettings map[string]string) *clientGreeting {
	key := settingsKey(startupSettings)
	g.mu.Lock()
	defer g.mu.Unlock()
	if o := g.byStartupSettings.entries[key]; o != nil {
		return o
	}
	o := &clientGreeting{settings: g.initialSettings(startupSettings), syntax: g.syntax, messages: slices.Clone(g.notices)}
	o.parseContext = parserSettingsKey(o.settings)
	for name, value := range startupSettings {
		o.syntax.ApplyParameter(name, value)
	}
	for _, name := range g.reportedNames {
		o.messages = wire.AppendParameterStatus(o.messages, name, o.settings.Of(strings.ToLower(name)))
	}
	g.byStartupSettings.put(key, o, cacheEntrySize(key))
	return o
}

// initialSettings returns the settings that a session begins with.
func (g *serverGreeting) initialSettings(startupSettings map[string]string) *backend.Settings {
	own := make(map[string]string)
	for name, value := range startupSettings {
		if base, known := g.settings.Base(name); !known || base != value || name == readOnlySetting && value == "on" { // the server may lose that default
			own[name] = value
		}
	}
	if len(own) == 0 {
		return g.settings
	}
	settings := &backend.Settings{Begun: g.settings.Begun, Others: g.settings.Others, Brought: own, Values: own}
	settings.AtParse = settingsAtParse(settings)
	return settings
}
