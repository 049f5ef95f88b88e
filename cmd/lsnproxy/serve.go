package main

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"
)

// addSettingFlags adds the flags that every configuration has. Those for one key are short
// for --set, and like it go by their order.
func addSettingFlags(cmd *cobra.Command, s *Source) {
	set := func(flag, prefix, usage string) {
		cmd.Flags().Func(flag, usage, func(value string) error {
			s.Overrides = append(s.Overrides, prefix+value)
			return nil
		})
	}
	set("listen", "listen=", "serve clients on `HOST:PORT`; port 0 takes a free one (default "+DefaultsFor(defaultHost).Listen+")")
	set("http", "http=", "serve metrics and health on `HOST:PORT`, \"\" for nowhere (default "+DefaultsFor(defaultHost).HTTP+")")
	set("set", "", "set one key of the configuration with `KEY=VALUE`, such as pool.size=40; repeat it for more")
}

// addSourceFlags adds those that say where servers are to be found.
func addSourceFlags(cmd *cobra.Command, s *Source) {
	f := cmd.Flags()
	f.StringVarP(&s.File, "config", "c", "", "read the configuration from `FILE`; configs/lsnproxy.yaml explains every key")
	f.StringArrayVar(&s.Nodes, "node", nil, "use the server at `HOST:PORT`; repeat it for each, in any order")
	addSettingFlags(cmd, s)
}

// fileArgument takes the configuration's file without its flag, as the argument.
func fileArgument(s *Source) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		switch {
		case len(args) == 0:
			return nil
		case len(args) > 1 || s.File != "":
			return fmt.Errorf("unexpected %q: name one file", args[len(args)-1])
		}
		s.File = args[0]
		return nil
	}
}

func serveCommand() *cobra.Command {
	s := Source{DefaultHost: defaultHost}
	o := RunOptions{Version: versionText()}
	cmd := &cobra.Command{
		Use:   "serve (FILE | --node HOST:PORT ...)",
		Short: "Run the proxy",
		Long: `Run the proxy in front of a leader and its followers. Name all servers in any
order: which one leads is found out, and found out again after a promotion.

SIGHUP has it read its configuration again, which no client notices.

SIGUSR2 has it start its program anew, which takes its place and its clients: see --take-over.

An interrupt or SIGTERM ends it: no new clients, transactions may finish within
shutdown_grace. A second one ends it at once.`,
		Args: fileArgument(&s),
		RunE: func(*cobra.Command, []string) error { return Run(s, o) },
	}
	addSourceFlags(cmd, &s)
	cmd.Flags().StringVar(&o.TakeOver, TakeOverFlag, "", "take the place of the proxy that runs at the same address, and its clients; it waits at `SOCKET` if that is given")
	cmd.Flags().Lookup(TakeOverFlag).NoOptDefVal = TakeOverAuto
	return cmd
}

// RunOptions are the inputs of Run other than the configuration.
type RunOptions struct {
	Version string // as in Options

	// TakeOver is the path of the socket on which the process to be replaced listens. TakeOverAuto
	// derives the path from the listen address. If TakeOver is empty, the proxy starts normally.
	TakeOver string
}

func Run(s Source, o RunOptions) error {
	if s.File == "" && len(s.Nodes)+len(s.AllOverrides()) == 0 {
		return errors.New("name the servers: with --node HOST:PORT for each, or in a file with --config FILE")
	}
	ClearLibpqEnv()
	signals, hangups := make(chan os.Signal, 2), make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	s, err := s.ReadFile()
	if err != nil {
		return err
	}
	c, err := Load(s)
	if err != nil {
		return err
	}
	level := new(slog.LevelVar)
	level.Set(c.Log.Level)
	log := NewLogger(c.Log, level, os.Stderr)
	c.LogWarnings(log)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	t := takeOver{socket: o.TakeOver}
	before, err := t.inherit(c, log)
	if err != nil {
		return err
	}
	p, err := startAfter(before, c, ProxyOptions{Version: o.Version, DefaultHost: s.DefaultHost, Log: log})
	if err != nil {
		return err
	}
	p.cameFrom(s, level)
	p.announce(c)
	notify(log, daemon.SdNotifyReady)
	defer p.feedWatchdog()()
	if got := p.run(signals, hangups, p.awaitSuccessor(c, t.upgrades)); got != nil {
		signal.Stop(signals) // one more ends the process at once
		notify(log, daemon.SdNotifyStopping)
		log.Info("stopping", "signal", got.String(), "grace", c.ShutdownGrace)
	} else {
		log.Info("stopping: another process serves all clients")
	}
	p.Close(c.ShutdownGrace)
	log.Info("stopped")
	return nil
}

// run returns the signal that is to end the proxy; nil: left was closed. Until then it reads its configuration again for
// each hangup.
func (p *Proxy) run(signals, hangups <-chan os.Signal, left <-chan struct{}) os.Signal {
	for {
		select {
		case got := <-signals:
			return got
		case <-left:
			return nil
		case <-hangups:
			_, _ = p.Reload() // which tells the log
		}
	}
}

// announce logs what has been started.
func (p *Proxy) announce(c Config) {
	var files syscall.Rlimit // raised to the hard limit by package os
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	http := "none"
	if p.http != nil {
		http = p.http.Addr().String()
	}
	p.log.Info("serving", "version", p.version, "clients", p.clients.Addr().String(), "http", http,
		"nodes", c.Nodes, "loops", len(p.engine.Loops()), "files", files.Cur)
}

func checkCommand() *cobra.Command {
	s := Source{DefaultHost: defaultHost}
	user, offline := "", false
	cmd := &cobra.Command{
		Use:   "check FILE [--user NAME]",
		Short: "Check a configuration and say everything that is wrong with it",
		Long: `Check a configuration and say everything that is wrong with it.

Without --user it also asks the servers whether the proxy may stream their WAL, and says what to grant if
not. That takes at most monitor.timeout and does not change the exit status. If no server
can be reached, it says nothing about the stream.`,
		Args: fileArgument(&s),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := Load(s)
			if err != nil {
				return err
			}
			for _, w := range c.Warnings() {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", w)
			}
			found := Problems{Origin: cmp.Or(s.File, "configuration")}
			if c.CheckReachability(&found); len(found.List) > 0 {
				return &found
			}
			if _, err = fmt.Fprintln(cmd.OutOrStdout(), c.Summary()); err != nil {
				return err
			}
			for _, r := range c.Recommendations() {
				fmt.Fprintln(cmd.ErrOrStderr(), "note:", r)
			}
			ClearLibpqEnv()
			if user != "" {
				return CheckLogin(cmd.OutOrStdout(), &c, user)
			}
			if !offline {
				CheckStream(cmd.OutOrStdout(), &c)
			}
			return nil
		},
	}
	addSourceFlags(cmd, &s)
	cmd.Flags().StringVar(&user, "user", "", "ask the servers how the user `NAME` can log in through the proxy, and what is missing for it")
	cmd.Flags().BoolVar(&offline, "offline", false, "check only the configuration, without connecting to the servers")
	cmd.MarkFlagsMutuallyExclusive("offline", "user")
	return cmd
}

// Summary says in one line what a configuration is.
func (c *Config) Summary() string {
	http := c.HTTP
	if http == "" {
		http = "none"
	}
	return fmt.Sprintf("ok: clients on %s, HTTP on %s, %s, %s with a password",
		c.Listen, http, count(len(c.Nodes), "server"), count(len(c.Users), "user"))
}

// count is "1 server" or "2 servers".
func count(n int, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}
