package greeting

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/bounded"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Servers gives a Resolver access to the cluster.
type Servers interface {
	// WithAnyConn calls use with a connection that was opened with Resolver.Login. The function must leave it idle, or fail.
	WithAnyConn(use func(*backend.Conn) error) error
	// AwaitLeader waits for a leader that the proxy may write to, and reports whether there is one.
	AwaitLeader() bool
	HasWriteLease(node int) bool
}

// Resolver finds the greeting for one client's login.
type Resolver struct {
	Cache       *Cache
	Login       *backend.Login // of the session's server connections; Resolve may change it
	Fingerprint *string        // of Login; likewise
	Servers     Servers
	Recheck     time.Duration // how long a server's verdict on startup settings is cached
}

// Resolve returns the server's login response for the account, and the client's
// startup settings in the form that SHOW prints. The params argument holds all startup parameters;
// the settings argument holds the subset that might be applied with SET. If SET cannot apply them,
// the session uses connections that are opened with all startup parameters. The server then
// validates them, and the client gets the server's error.
func (r *Resolver) Resolve(settings map[string]string, params []wire.Param) (g *Server, startupSettings map[string]string, err error) {
	a := r.Cache
	r.Login.Triggers = a.HasLoginTriggers
	if _, hasDateStyle := settings["datestyle"]; !(hasDateStyle && a.HasDateStyle) && !a.HasLoginTriggers {
		if g, err = r.loadServerGreeting(); err != nil {
			return nil, nil, err
		}
		var ok bool
		if startupSettings, ok, err = r.checkStartupSettings(settings); ok || err != nil {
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
	r.Login.Params = params
	*r.Fingerprint = Fingerprint(r.Login.User, params)
	g, err = r.loadServerGreeting()
	return g, startupSettings, err
}

// loadServerGreeting returns the parameters and notices that a server sends for the session's
// login, from the cache or from a server connection. The result is not cached if there are login
// triggers, which may behave differently at each login.
func (r *Resolver) loadServerGreeting() (*Server, error) {
	a := r.Cache
	key := *r.Fingerprint
	a.mu.Lock()
	g := a.greetings.Get(key)
	a.mu.Unlock()
	if g != nil {
		return g, nil
	}
	g, dialed, fenced, err := r.readServerGreeting()
	if err == nil && fenced { // the session would stay read-only on the next leader
		if r.Servers.AwaitLeader() {
			g, dialed, fenced, err = r.readServerGreeting()
		}
	}
	if err != nil || a.HasLoginTriggers {
		return g, err
	}
	a.RecordSuccessfulServerLogin(*r.Login, key, dialed)
	if !fenced {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.greetings.Put(key, g, bounded.MaxBytes/maxServerGreetings)
	}
	return g, nil
}

// readServerGreeting takes the greeting from a server connection, which was opened at the returned instant.
func (r *Resolver) readServerGreeting() (g *Server, dialed topology.Instant, mayBeFenced bool, err error) {
	err = r.Servers.WithAnyConn(func(c *backend.Conn) (err error) {
		if !paramsValidlyEncoded(c.Params) {
			return clienterr.ErrUnexpectedResponse
		}
		g, dialed, mayBeFenced = New(c.Params), c.Dialed, false
		g.notices = c.Notices
		g.Settings.Others, g.Settings.Values = c.Others, c.Triggered
		for name := range c.Triggered {
			if _, reported := g.Settings.Begun[name]; reported {
				g.Settings.Begun[name] = c.Others[name]
			}
		}
		if g.Settings.Begun[clientsettings.ReadOnly] == "on" {
			g.Settings.Begun[clientsettings.ReadOnly], mayBeFenced, err = r.checkReadOnlyDefault(c)
		}
		return err
	})
	return g, dialed, mayBeFenced, err
}

// ReadOnlySourceQuery returns off, or the source of the connection's default.
const ReadOnlySourceQuery = "BEGIN ISOLATION LEVEL READ COMMITTED; RESET " + clientsettings.ReadOnly +
	"; SELECT CASE WHEN setting::boolean THEN source ELSE 'off' END FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) '" + clientsettings.ReadOnly + "'"

// checkReadOnlyDefault is for a connection that began read-only. It returns the default's present value, and whether a
// leader change may have set it. Only the write lease shows that a server is not a former leader.
func (r *Resolver) checkReadOnlyDefault(c *backend.Conn) (value string, mayBeFenced bool, err error) {
	leads := r.Servers.HasWriteLease(c.Node)
	source, err := queryAndRollBack(c, ReadOnlySourceQuery)
	if source == "off" {
		return "off", false, err
	}
	return "on", !leads && (source == "configuration file" || source == ""), err // empty if the role may not read pg_settings
}
