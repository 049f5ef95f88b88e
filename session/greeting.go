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

// account is a login.Account with what sessions cache for its role and database. A change in the
// catalog replaces the login.Account, and so drops these caches.
type account struct {
	*login.Account
	closed closedHomes

	mu        sync.Mutex
	greetings map[string]*greeting       // by the fingerprint of the connections
	brought   map[string]checkedSettings // by the startup settings that were checked
}

// withCaches returns the account for a, which all of its clients share.
func withCaches(a *login.Account) *account {
	return a.CallerData(func() any { return &account{Account: a} }).(*account)
}

// maxGreetings bounds each cache of an account: clients may send any number of different startup parameters.
const maxGreetings = 1000

// greeting is what clients are told when they connect, but for what they bring, and what
// their sessions begin with.
type greeting struct {
	reported []string // the parameters that servers report, as they write them
	notices  []byte   // the server's warnings at the login, as messages
	dialect  dialect
	settings *backend.Settings

	mu       sync.Mutex
	openings map[string]*opening // by what clients bring
}

// opening is a greeting with what a client has brought. Those who bring the same share one.
type opening struct {
	settings *backend.Settings
	dialect  dialect
	meaning  string // of the settings, for statements
	told     []byte // the notices, and ParameterStatus of all that servers report
}

// greetingOf makes a greeting of what a server has reported.
func greetingOf(params map[string]string) *greeting {
	g := &greeting{reported: sortedKeys(params), dialect: usualDialect, settings: &backend.Settings{Begun: make(map[string]string, len(params))}}
	for name, value := range params {
		if name == "in_hot_standby" {
			value = "off" // the session as a whole can write
		}
		g.dialect.note(name, value)
		g.settings.Begun[strings.ToLower(name)] = value
	}
	return g
}

// meet returns what clients of the account are told and begin with, and what this one brings
// of its own, as SHOW tells it. If a server does not take that by SET, connections are opened
// with all that this client has given: then the server checks it, and its refusal is what the
// client is told. params are the startup parameters, settings those of them that SET may give.
func (s *session) meet(a *account, settings map[string]string, params []wire.Param) (g *greeting, brought map[string]string, err error) {
	s.access.login.Triggers = a.HasLoginTriggers
	if _, dated := settings["datestyle"]; !(dated && a.HasDateStyle) && !a.HasLoginTriggers {
		if g, err = s.greet(a); err != nil {
			return nil, nil, err
		}
		var ok bool
		if brought, ok, err = s.bring(a, settings); ok || err != nil {
			return g, brought, err
		}
	}
	brought = nil
	if name := settings["application_name"]; !a.HasLoginTriggers && plainApplication(name) { // each client may have its own, and any server takes it
		others := slices.DeleteFunc(slices.Clone(params), func(p wire.Param) bool { return p.Name == "application_name" })
		if len(others) < len(params) {
			params, brought = others, map[string]string{"application_name": name}
		}
	}
	s.access.login.Params = params
	s.access.fingerprint = fingerprint(s.access.login.User, params)
	g, err = s.greet(a)
	return g, brought, err
}

// greet returns the greeting for those whose connections are like this client's. It is not
// cached where there are login triggers, which may do something else at each login.
func (s *session) greet(a *account) (*greeting, error) {
	kind := s.access.fingerprint
	a.mu.Lock()
	g := a.greetings[kind]
	a.mu.Unlock()
	if g != nil {
		return g, nil
	}
	var dialed topology.Instant
	err := s.onAny(func(c *backend.Conn) error {
		if !speaksItself(c.Params) {
			return clienterr.ErrUnexpectedResponse
		}
		g, dialed = greetingOf(c.Params), c.Dialed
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
	a.RecordLogin(s.access.login, kind, dialed)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.greetings == nil || len(a.greetings) >= maxGreetings {
		a.greetings = make(map[string]*greeting)
	}
	a.greetings[kind] = g
	return g, nil
}

// speaksItself reports whether what a server has reported is in the encoding that it names. All
// clients would be told it, and their settings be brought in line with it.
func speaksItself(params map[string]string) bool {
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

// with returns the opening of a client that brings these settings.
func (g *greeting) with(brought map[string]string) *opening {
	key := inOrder(brought)
	g.mu.Lock()
	defer g.mu.Unlock()
	if o := g.openings[key]; o != nil {
		return o
	}
	o := &opening{settings: g.settingsWith(brought), dialect: g.dialect, told: slices.Clone(g.notices)}
	o.meaning = meaningOf(o.settings)
	for name, value := range brought {
		o.dialect.note(name, value)
	}
	for _, name := range g.reported {
		o.told = wire.AppendParameterStatus(o.told, name, o.settings.Of(strings.ToLower(name)))
	}
	if g.openings == nil || len(g.openings) >= maxGreetings {
		g.openings = make(map[string]*opening)
	}
	g.openings[key] = o
	return o
}

// settingsWith returns the settings that a session begins with.
func (g *greeting) settingsWith(brought map[string]string) *backend.Settings {
	own := make(map[string]string)
	for name, value := range brought {
		if base, known := g.settings.Base(name); !known || base != value {
			own[name] = value
		}
	}
	if len(own) == 0 {
		return g.settings
	}
	return &backend.Settings{Begun: g.settings.Begun, Others: g.settings.Others, Brought: own, Values: own}
}
