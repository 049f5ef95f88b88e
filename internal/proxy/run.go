package proxy

import (
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/lsnproxy/lsnproxy/internal/config"
)

// RunOptions are the inputs of Run other than the configuration.
type RunOptions struct {
	// the lsnproxy version, reported in the status, on the console and to other proxies
	Version string

	// TakeOver is the path of the socket on which the process to be replaced listens. The value
	// "auto" (TakeOverAuto) derives the path from the listen address. If TakeOver is empty, the
	// proxy starts normally.
	TakeOver string
}

// Run implements `lsnproxy serve`. It loads the configuration and runs a proxy until SIGINT or
// SIGTERM arrives or a new process has taken over. SIGHUP reloads the configuration, and SIGUSR2
// starts a new process that takes over. Run installs signal handlers and notifies systemd, so a
// process calls it only once.
func Run(s config.Source, o RunOptions) error {
	if s.File == "" && len(s.Nodes)+len(s.AllOverrides()) == 0 {
		return errors.New("no servers are configured: pass --node HOST:PORT for each server, or --config FILE")
	}
	config.ClearLibpqEnv()
	signals, hangups := make(chan os.Signal, 2), make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	s, err := s.ReadFile()
	if err != nil {
		return err
	}
	c, err := config.Load(s)
	if err != nil {
		return err
	}
	level := new(slog.LevelVar)
	level.Set(c.Log.Level)
	log := config.NewLogger(c.Log, level, os.Stderr)
	c.LogWarnings(log)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	t := takeOverOptions{socket: o.TakeOver}
	old, err := t.connectToOldProcess(c, log)
	if err != nil {
		return err
	}
	p, err := startOrTakeOver(old, c, Options{Version: o.Version, DefaultHost: s.DefaultHost, Log: log})
	if err != nil {
		return err
	}
	p.enableReload(s, level)
	p.logStartup(c)
	notifySystemd(log, daemon.SdNotifyReady)
	defer p.startWatchdog()()
	if got := p.handleSignals(signals, hangups, p.listenForTakeOver(c, t.upgrades)); got != nil {
		signal.Stop(signals) // a second signal kills the process at once
		notifySystemd(log, daemon.SdNotifyStopping)
		log.Info("stopping", "signal", got.String(), "grace", c.ShutdownGrace)
	} else {
		log.Info("stopping: the new process has taken over")
	}
	p.Close(c.ShutdownGrace)
	log.Info("stopped")
	return nil
}

// handleSignals reloads the configuration on each SIGHUP. It returns the first termination signal,
// or nil once a new process has taken over, which the last argument signals.
func (p *Proxy) handleSignals(signals, hangups <-chan os.Signal, replaced <-chan struct{}) os.Signal {
	for {
		select {
		case got := <-signals:
			return got
		case <-replaced:
			return nil
		case <-hangups:
			_, _ = p.Reload() // Reload logs its own errors
		}
	}
}

// logStartup logs the version, the addresses and the limits of the started proxy.
func (p *Proxy) logStartup(c config.Config) {
	var files syscall.Rlimit // package os has raised the soft limit to the hard limit
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	http := "none"
	if p.http != nil {
		http = p.http.Addr().String()
	}
	p.log.Info("serving", "version", p.version, "clients", p.clientListener.Addr().String(), "http", http,
		"nodes", c.Nodes, "loops", len(p.engine.Loops()), "files", files.Cur)
}
