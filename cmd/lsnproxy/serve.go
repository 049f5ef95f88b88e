package main

import (
	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
)

func newServeCommand() *cobra.Command {
	s := config.Source{DefaultHost: defaultHost}
	o := proxy.RunOptions{Version: versionText()}
	cmd := &cobra.Command{
		Use:   "serve (FILE | --node HOST:PORT ...)",
		Short: "Run the proxy",
		Long: `Run the proxy in front of a leader and its followers. List all servers, in any
order. The proxy detects the leader, and detects the new one after a failover.

Signals:
  SIGHUP           reload the configuration without disconnecting clients
  SIGUSR2          start a new process from the executable, which takes over
                   the ports and the clients (see --take-over); TLS clients stay
                   in the old process for up to take_over.keep_clients
  SIGINT, SIGTERM  stop accepting clients, and exit after running transactions
                   finish or shutdown_grace expires; a second signal exits at once`,
		Args: acceptConfigFileArg(&s),
		RunE: func(*cobra.Command, []string) error {
			surviveBrokenPipe()
			return proxy.Run(s, o)
		},
	}
	addSourceFlags(cmd, &s)
	cmd.Flags().StringVar(&o.TakeOver, proxy.TakeOverFlag, "", "replace the proxy that runs at the same address and take over its clients; `SOCKET` optionally names the old process's take-over socket")
	cmd.Flags().Lookup(proxy.TakeOverFlag).NoOptDefVal = proxy.TakeOverAuto
	return cmd
}
