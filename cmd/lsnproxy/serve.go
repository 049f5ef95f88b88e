package main

import (
	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
)

func serveCommand() *cobra.Command {
	s := config.Source{DefaultHost: defaultHost}
	o := proxy.RunOptions{Version: versionText()}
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
		RunE: func(*cobra.Command, []string) error { return proxy.Run(s, o) },
	}
	addSourceFlags(cmd, &s)
	cmd.Flags().StringVar(&o.TakeOver, proxy.TakeOverFlag, "", "take the place of the proxy that runs at the same address, and its clients; it waits at `SOCKET` if that is given")
	cmd.Flags().Lookup(proxy.TakeOverFlag).NoOptDefVal = proxy.TakeOverAuto
	return cmd
}
