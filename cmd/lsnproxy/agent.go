package main

import (
	"crypto/tls"
	"errors"
	"os"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/agent"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

func newAgentCommand() *cobra.Command {
	var s config.Source
	cmd := &cobra.Command{
		Use:   "agent FILE",
		Short: "Fence, start and rejoin the PostgreSQL server on this host",
		Long: `Manage the PostgreSQL server on this host for proxies in failover.mode promote.

The agent stops a leader from accepting writes before another server is promoted,
starts a stopped server, and rejoins a former leader. It does nothing in observe
mode.

Run one agent for each server, as the owner of the data directory. When the agent
exits, the server keeps running, unless it is fenced or the agent is starting it
as the leader. See docs/agent.md and configs/agent.yaml.`,
		Args: acceptConfigFileArg(&s),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if s.File == "" {
				return errors.New("specify the agent's configuration file; configs/agent.yaml is an example")
			}
			f, err := config.LoadAgent(s.File)
			if err != nil {
				return err
			}
			if os.Geteuid() == 0 {
				return errors.New("run this command as the owner of the data directory: PostgreSQL's programs refuse to run as root")
			}
			log := newLogQueue(cmd.ErrOrStderr())
			defer log.close(time.Second)
			c := &f.Agent
			o := agent.Options{
				Node: c.Node, Data: c.Data, Bin: c.Bin, ServerConfig: c.ServerConfig, Connection: c.Connection, StartCommand: c.StartCommand,
				Proxies: c.Proxies, Token: f.HTTPToken, TLS: &tls.Config{MinVersion: tls.VersionTLS12},
				ReloadToken: func() (string, error) {
					f, err := config.LoadAgent(s.File)
					return f.HTTPToken, err
				},
				Log: config.NewLogger(config.Log{Format: f.Log.Format}, f.Log.Level, log),
				// If the notification fails, systemd restarts the agent and logs why.
				Alive: func() { _, _ = daemon.SdNotify(false, daemon.SdNotifyReady+"\n"+daemon.SdNotifyWatchdog) },
			}
			if f.HTTPCAFile != "" {
				if o.TLS.RootCAs, err = config.LoadCertPool(f.HTTPCAFile); err != nil {
					return err
				}
			}
			ctx, stop := notifyOnExitSignal(cmd.Context())
			defer stop()
			return agent.Run(ctx, o)
		},
	}
	cmd.Flags().StringVarP(&s.File, "config", "c", "", "read the configuration from `FILE`; configs/agent.yaml explains every key")
	return cmd
}
