package session

import (
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/login"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// cachedAccount is a login.Account with what sessions cache for its role and database. A change in the
// catalog replaces the login.Account, and so drops these caches.
type cachedAccount struct {
	*login.Account
	closed closedHomes

	mu              sync.Mutex
	greetings       map[string]*serverGreeting // by the fingerprint of the connections
	checkedSettings map[string]checkedSettings // by the startup settings that were checked
}

// newCachedAccount returns the account for a, which all of its clients share.
func newCachedAccount(a *login.Account) *cachedAccount {
	return a.CallerData(func() any { return &cachedAccount{Account: a} }).(*cachedAccount)
}

// maxCachedGreetings bounds each cache of an account: clients may send any number of different startup parameters.
const maxCachedGreetings = 1000

// serverGreeting is what clients are told when they connect, but for what they bring, and what
// their sessions begin with.
type serverGreeting struct {
	reportedNames []string // the parameters that servers report, as they write them
	notices       []byte   // the server's warnings at the login, as messages
	syntax        sqlSyntax
	settings      *backend.Settings

	mu                sync.Mutex
	byStartupSettings map[string]*clientGreeting // by what clients bring
}

// clientGreeting is a greeting with what a client has brought. Those who bring the same share one.
type clientGreeting struct {
	settings     *backend.Settings
	syntax       sqlSyntax
	parseContext string // of the settings, for statements
	messages     []byte // the notices, and ParameterStatus of all that servers report
}

// newServerGreeting makes a greeting of what a server has reported.
func newServerGreeting(params map[string]string) *serverGreeting {
	g := &serverGreeting{reportedNames: sortedKeys(params), syntax: defaultSyntax, settings: &backend.Settings{Begun: make(map[string]string, len(params))}}
	for name, value := range params {
		if name == "in_hot_standby" {
			value = "off" // the session as a whole can write
		}
		g.syntax.applyParameter(name, value)
		g.settings.Begun[strings.ToLower(name)] = value
	}
	return g
}

// resolveStartupSettings returns what clients of the account are told and begin with, and what this one brings
// of its own, as SHOW tells it. If a server does not take that by SET, connections are opened
// with all that this client has given: then the server checks it, and its refusal is what the
// client is told. params are the startup parameters, settings those of them that SET may give.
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
	if name := settings["application_name"]; !a.HasLoginTriggers && isPlainApplicationName(name) { // each client may have its own, and any server takes it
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

// loadServerGreeting returns the greeting for those whose connections are like this client's. It is not
// cached where there are login triggers, which may do something else at each login.
func (s *session) loadServerGreeting(a *cachedAccount) (*serverGreeting, error) {
	key := s.connSpec.fingerprint
	a.mu.Lock()
	g := a.greetings[key]
	a.mu.Unlock()
	if g != nil {
		return g, nil
	}
	var dialed topology.Instant
	err := s.withAnyConn(func(c *backend.Conn) error {
		if !paramsValidlyEncoded(c.Params) {
			return clienterr.ErrUnexpectedResponse
		}
		g, dialed = newServerGreeting(c.Params), c.Dialed
		g.notices = c.Notices
		g.settings.Others, g.settings.Values = c.Others, c.Triggered
		for name := range c.Triggered {
			if _, reported := g.settings.Begun[name]; reported {
				g.settings.Begun[name] = c.Others[name]
			}
		}
		return nil
	})
	if err != nil || a.HasLoginTriggers {
		return g, err
	}
	a.RecordLogin(s.connSpec.login, key, dialed)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.greetings == nil || len(a.greetings) >= maxCachedGreetings {
		a.greetings = make(map[string]*serverGreeting)
	}
	a.greetings[key] = g
	return g, nil
}

// paramsValidlyEncoded reports whether what a server has reported is in the encoding that it names. All
// clients would be told it, and their settings be brought in line with it.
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

// forClient returns the opening of a client that brings these settings.
func (g *serverGreeting) forClient(startupSettings map[string]string) *clientGreeting {
	key := settingsKey(startupSettings)
	g.mu.Lock()
	defer g.mu.Unlock()
	if o := g.byStartupSettings[key]; o != nil {
		return o
	}
	o := &clientGreeting{settings: g.initialSettings(startupSettings), syntax: g.syntax, messages: slices.Clone(g.notices)}
	o.parseContext = parseContextOf(o.settings)
	for name, value := range startupSettings {
		o.syntax.applyParameter(name, value)
	}
	for _, name := range g.reportedNames {
		o.messages = wire.AppendParameterStatus(o.messages, name, o.settings.Of(strings.ToLower(name)))
	}
	if g.byStartupSettings == nil || len(g.byStartupSettings) >= maxCachedGreetings {
		g.byStartupSettings = make(map[string]*clientGreeting)
	}
	g.byStartupSettings[key] = o
	return o
}

// initialSettings returns the settings that a session begins with.
func (g *serverGreeting) initialSettings(startupSettings map[string]string) *backend.Settings {
	own := make(map[string]string)
	for name, value := range startupSettings {
		if base, known := g.settings.Base(name); !known || base != value {
			own[name] = value
		}
	}
	if len(own) == 0 {
		return g.settings
	}
	return &backend.Settings{Begun: g.settings.Begun, Others: g.settings.Others, Brought: own, Values: own}
}
