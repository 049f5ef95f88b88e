package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/demo"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func demoCommand() *cobra.Command {
	d := demo.Options{Source: config.Source{NodesFromCaller: true, DefaultHost: defaultHost}, Version: versionText(), StartCluster: startCluster}
	cmd := &cobra.Command{
		Use:   "demo [flags] [-- COMMAND [ARG ...]]",
		Short: "Make a local cluster and run the proxy in front of it",
		Long: `Make a leader and streaming followers on loopback, from the PostgreSQL that is
installed, and run the proxy in front of them until Ctrl-C.

With several --proxies, or without a COMMAND, a leader that is lost is replaced
(failover.mode is promote), and old leaders rejoin by themselves.

With a COMMAND, run that instead of waiting, and exit with its status. It finds
the proxy through PGHOST, PGPORT, PGUSER and PGDATABASE, its metrics at
LSNPROXY_HTTP, the ports of all proxies in LSNPROXY_PORTS, and the servers themselves at LSNPROXY_LEADER and
LSNPROXY_FOLLOWERS. Other PG variables that say where and how to connect are
taken away; those that say how a session behaves, such as PGOPTIONS, are kept.

With --secure the servers have TLS and ask everybody for a password. There is a role app,
whose password is app, beside the superuser postgres, whose password is postgres. COMMAND
connects as app, and checks the proxy's certificate (PGSSLMODE, PGSSLROOTCERT).

Whatever ends it, nothing is left behind, except the folder given with --dir.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if dash := cmd.ArgsLenAtDash(); len(args) > 0 && dash != 0 {
				return fmt.Errorf("unexpected %q: put the command behind --", args[0])
			}
			return nil
		},
		RunE: func(_ *cobra.Command, command []string) error { return demo.Run(d, command) },
	}
	f := cmd.Flags()
	f.IntVar(&d.Followers, "followers", 2, "make `N` followers")
	f.DurationVar(&d.ApplyDelay, "apply-delay", 0, "make followers apply each commit later by `TIME`, such as 100ms")
	f.IntVar(&d.Proxies, "proxies", 1, "run `N` proxies that elect a coordinator, each a process of its own")
	f.StringVar(&d.Dir, "dir", "", "keep the cluster in `FOLDER`, and find it there the next time (default: a temporary one)")
	f.StringVar(&d.PGBin, "pg-bin", "", "take PostgreSQL's programs from `FOLDER` (default: the newest installed)")
	f.BoolVar(&d.Secure, "secure", false, "have TLS everywhere, and passwords")
	addSettingFlags(cmd, &d.Source)
	return cmd
}

// startCluster starts the demo's servers. Tests replace it to avoid running initdb for every demo.
var startCluster = pgcluster.Start
