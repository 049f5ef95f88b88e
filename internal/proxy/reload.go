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
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/certs"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// activeConfig is the configuration in effect, with the TLS settings and files loaded for it. It is
// immutable: a reload replaces the whole value.
type activeConfig struct {
	config.Config
	serverTLS *backend.TLS // for server connections; nil if TLS is off
	certs     *certs.Store // certificates presented to clients; nil if TLS is off
	authFiles config.AuthFiles
}

// currentConfig returns the configuration that is in effect now.
func (p *Proxy) currentConfig() *activeConfig { return p.active.Load() }

// reloadState holds what is needed to load the configuration again.
type reloadState struct {
	mu     sync.Mutex // guards this struct and serializes configuration changes with Close
	closed bool
	// where the configuration comes from, including the file's text as last read; nil until
	// reloading is enabled
	source           *config.Source
	startupOverrides int // how many of source.Overrides were given at startup; the rest come from SET
	logLevel         *slog.LevelVar
}

// enableReload records where later reloads read the configuration from, and the variable through
// which they change the log level. That variable may be nil.
func (p *Proxy) enableReload(s config.Source, level *slog.LevelVar) {
	p.reload.mu.Lock()
	defer p.reload.mu.Unlock()
	p.reload.source, p.reload.startupOverrides, p.reload.logLevel = &s, len(s.Overrides), level
}

// Reload reads the configuration again, applies it and returns the changed keys. It discards values
// that were changed with the console's SET command. If the new configuration is invalid, nothing
// changes and Reload returns the reason. Both outcomes are logged.
func (p *Proxy) Reload() ([]admin.Change, error) {
	notifySystemd(p.log, daemon.SdNotifyReloading)
	defer notifySystemd(p.log, daemon.SdNotifyReady)
	changes, err := p.reconfigure(func(s config.Source) (config.Source, error) {
		s.Text, s.Overrides = nil, s.Overrides[:p.reload.startupOverrides]
		return s.ReadFile()
	})
	if err != nil {
		p.log.Error("configuration was not reloaded", "error", err)
		return nil, err
	}
	p.predecessor.sendCommand(commandReload)
	if len(changes) == 0 {
		p.log.Info("configuration reloaded; nothing has changed")
	}
	for _, when := range []string{admin.AtOnce, admin.NewConnections, admin.Restart} {
		if keys := config.ChangedKeys(changes, when); len(keys) > 0 {
			level := slog.LevelInfo
			if when == admin.Restart {
				level = slog.LevelWarn
			}
			p.log.Log(p.ctx, level, "configuration reloaded", "changed", strings.Join(keys, " "), "counts", when)
		}
	}
	return changes, nil
}

// setConfigKey implements the console's SET: it overrides one key until the next reload.
func (p *Proxy) setConfigKey(key, value string) error {
	key = strings.ToLower(key)
	if mapping := config.PgBouncerMapping(key); mapping.Key != "" { // translate a PgBouncer setting and its unit
		converted, err := mapping.Convert(value)
		if err != nil {
			return &admin.Refusal{SQLSTATE: sqlstate.InvalidParameterValue, Message: key + ": " + err.Error()}
		}
		key, value = mapping.Key, fmt.Sprint(converted)
	}
	switch when, known := config.WhenApplied[key]; {
	case known && when == admin.Restart:
		return &admin.Refusal{SQLSTATE: sqlstate.CantChangeParameter, Message: fmt.Sprintf("%s cannot be changed without restarting the proxy", key)}
	case !known:
		return &admin.Refusal{SQLSTATE: sqlstate.UndefinedObject, Message: fmt.Sprintf("unrecognized configuration key %q%s", key, config.SuggestKey(key)), Hint: "SHOW CONFIG lists the keys."}
	}
	_, err := p.reconfigure(func(s config.Source) (config.Source, error) {
		s.Overrides = append(slices.Clone(s.Overrides), key+"="+value)
		return s, nil
	})
	if problems, ok := errors.AsType[*config.Problems](err); ok {
		return &admin.Refusal{SQLSTATE: sqlstate.InvalidParameterValue, Message: problems.List[0].Error()}
	}
	if err == nil {
		p.predecessor.sendCommand(commandSet + key + "=" + value)
		p.log.Info("configuration key changed until the next reload", "key", key)
	}
	return err
}

// reconfigure applies the change function to the configuration source, then loads and applies the
// result. Keys that need a restart keep their values.
func (p *Proxy) reconfigure(change func(config.Source) (config.Source, error)) ([]admin.Change, error) {
	p.reload.mu.Lock()
	defer p.reload.mu.Unlock()
	switch {
	case p.reload.closed:
		return nil, errors.New("the proxy is shutting down")
	case p.reload.source == nil:
		return nil, errors.New("this proxy has no configuration source to reload")
	}
	s, err := change(*p.reload.source)
	if err != nil {
		return nil, err
	}
	c, err := config.Load(s)
	if err != nil {
		return nil, err
	}
	previous := p.currentConfig()
	changes := c.KeepRestartKeys(&previous.Config)
	found := config.Problems{Origin: "configuration"}
	if c.Validate(&found); len(found.List) > 0 {
		return nil, fmt.Errorf("the new configuration conflicts with settings that change only on restart: %w", &found)
	}
	if err := p.applyConfig(&c); err != nil {
		return nil, err
	}
	c.LogWarnings(p.log)
	p.reload.source = &s
	return config.AddFileChanges(changes, previous.authFiles, p.currentConfig().authFiles), nil
}

// applyConfig passes c to all components. The steps that can fail come first, so that an error
// changes nothing. The caller holds p.reload.mu.
func (p *Proxy) applyConfig(c *config.Config) error {
	previous := p.currentConfig()
	files, err := c.ReadAuthFiles()
	if err != nil {
		return err
	}
	next := &activeConfig{Config: *c, serverTLS: c.Servers.TLSOptions(), certs: previous.certs, authFiles: files}
	if !reflect.DeepEqual(previous.TLS, c.TLS) {
		next.certs, err = c.OpenCertificates(p.log)
		if err != nil {
			return fmt.Errorf("tls: %w", err)
		}
	} else if previous.certs != nil {
		if err := previous.certs.Reload(); err != nil {
			return fmt.Errorf("tls: %w", err)
		}
	}
	servers, err := p.resolver.resolveServers(p.ctx, c)
	if err != nil {
		return err
	}
	if err := p.applyReloadedNodes(next, servers); err != nil {
		return fmt.Errorf("nodes: %w", err)
	}
	p.active.Store(next)
	p.applyMonitorLogin()
	if p.failover != nil {
		p.failover.SetNodes(servers, c.Failover.PatroniURLs())
	}
	p.configurePool()
	p.server.Configure(p.sessionOptions())
	if next.certs != previous.certs {
		p.watchCertificates()
	}
	p.restartDNSRefresh()
	if p.reload.logLevel != nil {
		p.reload.logLevel.Set(c.Log.Level)
	}
	return nil
}

// applyMonitorLogin passes the current credentials of the monitoring and failover roles to the
// components that use them.
func (p *Proxy) applyMonitorLogin() {
	p.watcher.SetOptions(p.currentWatcherOptions())
	active := p.currentConfig()
	if m := p.commitMonitor.Load(); m != nil {
		m.SetLogin(failover.Login{User: active.Monitor.User, Password: active.Monitor.Password, TLS: active.serverTLS})
	}
	if p.failover != nil {
		p.failover.SetLogin(active.FailoverLogin(active.serverTLS))
	}
}
