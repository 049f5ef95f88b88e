package greeting

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/bounded"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Server holds the parameters and notices that a server sends at login, and the resulting
// initial settings, before any client's startup settings are applied. Event loops share it. It is
// immutable except for the map byStartupSettings, which mu guards.
type Server struct {
	reportedNames []string // names of the reported parameters, in the server's spelling
	notices       []byte   // the NoticeResponse messages that the server sent at login
	syntax        sqltext.Syntax
	Settings      *backend.Settings

	mu                sync.Mutex
	byStartupSettings bounded.Cache[string, *Client] // cached login responses, keyed by the client's startup settings
}

// Client is the login response for a client: the server's parameters and notices, with the
// client's startup settings applied. It is immutable, and clients with equal startup settings share
// it.
type Client struct {
	Settings     *backend.Settings
	Syntax       sqltext.Syntax
	ParseContext string // identifies the values of the settings that affect how statements are parsed
	Messages     []byte // the notices, and a ParameterStatus for every reported parameter
}

// New builds the server's part of the login response from the ParameterStatus values
// that the server has reported.
func New(params map[string]string) *Server {
	g := &Server{reportedNames: slices.Sorted(maps.Keys(params)), syntax: sqltext.DefaultSyntax, Settings: &backend.Settings{Begun: make(map[string]string, len(params)), AtParse: clientsettings.NoneAtParse}}
	for name, value := range params {
		if name == "in_hot_standby" {
			value = "off" // the session can write, even if these parameters came from a follower
		}
		g.syntax.ApplyParameter(name, value)
		g.Settings.Begun[strings.ToLower(name)] = value
	}
	return g
}

// ForClient returns the login response for a client with the given startup settings. The result is
// cached.
func (g *Server) ForClient(startupSettings map[string]string) *Client {
	key := settingsKey(startupSettings)
	g.mu.Lock()
	defer g.mu.Unlock()
	if o := g.byStartupSettings.Get(key); o != nil {
		return o
	}
	o := &Client{Settings: g.initialSettings(startupSettings), Syntax: g.syntax, Messages: slices.Clone(g.notices)}
	o.ParseContext = clientsettings.ParserKey(o.Settings)
	for name, value := range startupSettings {
		o.Syntax.ApplyParameter(name, value)
	}
	for _, name := range g.reportedNames {
		o.Messages = wire.AppendParameterStatus(o.Messages, name, o.Settings.Of(strings.ToLower(name)))
	}
	g.byStartupSettings.Put(key, o, bounded.EntrySize(key))
	return o
}

// initialSettings returns the settings that a session begins with.
func (g *Server) initialSettings(startupSettings map[string]string) *backend.Settings {
	own := make(map[string]string)
	for name, value := range startupSettings {
		if base, known := g.Settings.Base(name); !known || base != value || name == clientsettings.ReadOnly && value == "on" { // the server may lose that default
			own[name] = value
		}
	}
	if len(own) == 0 {
		return g.Settings
	}
	settings := &backend.Settings{Begun: g.Settings.Begun, Others: g.Settings.Others, Brought: own, Values: own}
	settings.AtParse = clientsettings.AtParse(settings)
	return settings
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
