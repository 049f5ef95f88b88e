package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/demo"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func newDemoCommand() *cobra.Command {
	d := demo.Options{Source: config.Source{NodesFromCaller: true, DefaultHost: defaultHost}, Version: versionText(), StartCluster: startCluster}
	cmd := &cobra.Command{
		Use:   "demo [flags] [-- COMMAND [ARG ...]]",
		Short: "Start a local cluster and run the proxy in front of it",
		Long: `Create a leader and streaming followers on loopback with the installed
PostgreSQL, and run the proxy in front of them until Ctrl-C.

With several --proxies, or without a COMMAND, automatic failover is enabled
(failover.mode is promote) and each server has an agent, which restarts and
rejoins it.

With a COMMAND, run the command instead of waiting, and exit with its status.
The command gets these environment variables:
  PGHOST, PGPORT, PGUSER, PGDATABASE   the connection to the proxy
  LSNPROXY_HTTP                        the proxy's HTTP address, for metrics
  LSNPROXY_PORTS                       the client ports of all proxies
  LSNPROXY_LEADER, LSNPROXY_FOLLOWERS  the URLs of the servers
Other libpq connection variables are removed. Variables for session settings,
such as PGOPTIONS, are kept.

With --secure, the servers use TLS and require passwords. The role app has the
password app, and the superuser postgres has the password postgres. COMMAND
connects as app and verifies the proxy's certificate (PGSSLMODE, PGSSLROOTCERT).

However the demo ends, it leaves nothing behind except the directory given
with --dir.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if dash := cmd.ArgsLenAtDash(); len(args) > 0 && dash != 0 {
				return fmt.Errorf("unexpected %q: put the command after --", args[0])
			}
			return nil
		},
		RunE: func(_ *cobra.Command, command []string) error { return demo.Run(d, command) },
	}
	f := cmd.Flags()
	f.IntVar(&d.Followers, "followers", 2, "create `N` followers")
	f.DurationVar(&d.ApplyDelay, "apply-delay", 0, "delay the replay of each commit on the followers by `TIME`, such as 100ms")
	f.IntVar(&d.Proxies, "proxies", 1, "run `N` proxies that elect a coordinator, each in its own process")
	f.StringVar(&d.Dir, "dir", "", "keep the cluster in `DIR` and reuse it next time (default: a temporary directory)")
	f.StringVar(&d.PGBin, "pg-bin", "", "use PostgreSQL's programs in `DIR` (default: the newest installed)")
	f.BoolVar(&d.Secure, "secure", false, "use TLS and password authentication on all connections")
	addSettingFlags(cmd, &d.Source)
	return cmd
}

// startCluster starts the demo's servers. Tests replace it to avoid running initdb for every demo.
var startCluster = pgcluster.Start
