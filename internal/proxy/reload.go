package proxy

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/certs"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// setup is a configuration that is in force, with what was made of it. It never changes: reload
// puts another in its place.
type setup struct {
	config.Config
	tls   *backend.TLS  // with the servers; nil: none
	certs *certs.Keeper // shown to clients; nil: none
	files config.AuthFiles
}

// present is the setup of the moment.
func (p *Proxy) present() *setup { return p.setup.Load() }

// origin is where the configuration came from.
type origin struct {
	mu     sync.Mutex // held to change the configuration, and to close
	closed bool
	from   *config.Source // with the file as it was read last; nil: nobody has said
	given  int            // how many of from.set were there at the start; the others are from SET
	level  *slog.LevelVar
}

// cameFrom says where the configuration can be read again, and what level the log heeds.
func (p *Proxy) cameFrom(s config.Source, level *slog.LevelVar) {
	p.origin.mu.Lock()
	defer p.origin.mu.Unlock()
	p.origin.from, p.origin.given, p.origin.level = &s, len(s.Overrides), level
}

// Reload reads the configuration again and goes on with it. It returns what has changed. If the new
// one is not right nothing changes, and the error says why. The log tells both.
func (p *Proxy) Reload() ([]admin.Change, error) {
	notify(p.log, daemon.SdNotifyReloading)
	defer notify(p.log, daemon.SdNotifyReady)
	changes, err := p.reconfigure(func(s config.Source) (config.Source, error) {
		s.Text, s.Overrides = nil, s.Overrides[:p.origin.given]
		return s.ReadFile()
	})
	if err != nil {
		p.log.Error("the configuration stays as it is", "error", err)
		return nil, err
	}
	if len(changes) == 0 {
		p.log.Info("configuration read again: nothing has changed")
	}
	for _, when := range []string{admin.AtOnce, admin.NewConnections, admin.Restart} {
		if keys := config.ChangedKeys(changes, when); len(keys) > 0 {
			level := slog.LevelInfo
			if when == admin.Restart {
				level = slog.LevelWarn
			}
			p.log.Log(p.ctx, level, "configuration read again", "changed", strings.Join(keys, " "), "counts", when)
		}
	}
	return changes, nil
}

// set gives one key another value until the next reload.
func (p *Proxy) set(key, value string) error {
	key = strings.ToLower(key)
	if ours := config.PgBouncerMapping(key); ours.Key != "" { // PgBouncer's name for it, and its unit
		converted, err := ours.Convert(value)
		if err != nil {
			return &admin.Refusal{SQLSTATE: sqlstate.InvalidParameterValue, Message: key + ": " + err.Error()}
		}
		key, value = ours.Key, fmt.Sprint(converted)
	}
	switch when, known := config.WhenApplied[key]; {
	case known && when == admin.Restart:
		return &admin.Refusal{SQLSTATE: sqlstate.CantChangeParameter, Message: fmt.Sprintf("%s can only be changed by a restart", key)}
	case !known:
		return &admin.Refusal{SQLSTATE: sqlstate.UndefinedObject, Message: fmt.Sprintf("there is no key %q%s", key, config.SuggestKey(key)), Hint: "SHOW CONFIG lists the keys."}
	}
	_, err := p.reconfigure(func(s config.Source) (config.Source, error) {
		s.Overrides = append(slices.Clone(s.Overrides), key+"="+value)
		return s, nil
	})
	var wrong *config.Problems
	if errors.As(err, &wrong) {
		return &admin.Refusal{SQLSTATE: sqlstate.InvalidParameterValue, Message: wrong.List[0].Error()}
	}
	if err == nil {
		p.log.Info("configuration changed until it is read again", "key", key)
	}
	return err
}

// reconfigure has the proxy go on with what is loaded from a changed source.
func (p *Proxy) reconfigure(change func(config.Source) (config.Source, error)) ([]admin.Change, error) {
	p.origin.mu.Lock()
	defer p.origin.mu.Unlock()
	switch {
	case p.origin.closed:
		return nil, errors.New("the proxy is shutting down")
	case p.origin.from == nil:
		return nil, errors.New("this proxy was not started from a configuration that can be read again")
	}
	s, err := change(*p.origin.from)
	if err != nil {
		return nil, err
	}
	c, err := config.Load(s)
	if err != nil {
		return nil, err
	}
	was := p.present()
	changes := c.KeepRestartKeys(&was.Config)
	var found config.Problems
	if c.Validate(&found); len(found.List) > 0 {
		return nil, fmt.Errorf("together with what can only change by a restart, this is wrong: %w", &found)
	}
	if err := p.take(&c); err != nil {
		return nil, err
	}
	c.LogWarnings(p.log)
	p.origin.from = &s
	return config.AddFileChanges(changes, was.files, p.present().files), nil
}

// take has everything go on as c says. What can fail comes first, so that an error changes nothing.
func (p *Proxy) take(c *config.Config) error {
	was := p.present()
	files, err := c.ReadAuthFiles()
	if err != nil {
		return err
	}
	next := &setup{Config: *c, tls: c.Servers.TLSOptions(), certs: was.certs, files: files}
	if !reflect.DeepEqual(was.TLS, c.TLS) {
		if next.certs, err = c.OpenCertificates(p.log); err != nil {
			return fmt.Errorf("tls: %w", err)
		}
	} else if was.certs != nil {
		if err := was.certs.Reload(); err != nil {
			return fmt.Errorf("tls: %w", err)
		}
	}
	servers, err := p.meanings.servers(p.ctx, c)
	if err != nil {
		return err
	}
	if err := p.watch.SetNodes(servers); err != nil {
		return fmt.Errorf("nodes: %w", err)
	}
	p.setup.Store(next)
	p.applyMonitorLogin()
	if p.failover != nil {
		p.failover.SetNodes(servers, c.Failover.PatroniURLs())
	}
	p.pool.Configure(poolOptions(*c, p.log))
	p.server.Configure(p.sessionOptions())
	if next.certs != was.certs {
		p.watchCertificates()
	}
	p.seekServers()
	if p.origin.level != nil {
		p.origin.level.Set(c.Log.Level)
	}
	return nil
}

// applyMonitorLogin passes the current setup to the parts that log in as the proxy itself.
func (p *Proxy) applyMonitorLogin() {
	p.watch.SetOptions(p.watchOptions())
	if now := p.present(); p.failover != nil {
		p.failover.SetLogin(now.FailoverLogin(now.tls))
	}
}
