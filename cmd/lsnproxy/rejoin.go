package main

import (
	"errors"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

func rejoinCommand() *cobra.Command {
	var r failover.Rejoin
	noStart, options := false, ""
	cmd := &cobra.Command{
		Use:   "rejoin --data FOLDER --source CONNINFO [--pg-bin FOLDER] [--config FILE] [--slot NAME] [--options OPTIONS] [--no-start]",
		Short: "Make an old leader a follower of the present one, on its own host",
		Long: `Make an old leader, or a follower that has received what the leader never had or was
away for too long, a follower of the present leader. It is stopped if it runs, rewound
with pg_rewind, started, and waited for until it receives what the leader writes. If it
cannot be rewound, a fresh base backup takes its folder's place, and the folder is kept
beside it. Name, port, addresses and all other configuration stay the server's own.

Run it on the server's host as the server's user. docs/rejoin.md tells the rights that
the login at the source needs, and what to do when something goes wrong.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if os.Geteuid() == 0 {
				return errors.New("run it as the server's user: PostgreSQL's programs refuse to run as root")
			}
			if r.Keep == 0 {
				r.Keep = -1 // keep no old directory; 0 would select the default
			}
			r.Log = config.NewLogger(config.Defaults().Log, slog.LevelInfo, cmd.ErrOrStderr())
			ctx, stop := signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
			defer stop()
			if noStart {
				return r.Run(ctx)
			}
			return r.Follow(ctx, options)
		},
	}
	f := cmd.Flags()
	f.StringVar(&r.Data, "data", "", "the server's data `FOLDER`")
	f.StringVar(&r.Source, "source", "", "the present leader, as a `CONNINFO` string or URI, with a login that may rewind and replicate")
	f.StringVar(&r.Bin, "pg-bin", "", "take PostgreSQL's programs from `FOLDER` (default: from PATH)")
	f.StringVar(&r.Config, "config", "", "the server's configuration `FILE` (default: found by how it ran last, in the data folder or in /etc/postgresql)")
	f.StringVar(&r.Slot, "slot", "", "receive by the replication slot `NAME`, which is made (default: primary_slot_name as it is)")
	f.StringVar(&options, "options", "", "start the server with these `OPTIONS` on its command line, as pg_ctl -o does (default: those that it ran with last)")
	f.StringArrayVar(&r.TablespaceMapping, "tablespace-mapping", nil, "put a tablespace that this server does not have yet into another folder than the leader, `OLD=NEW`; may be repeated")
	f.IntVar(&r.Keep, "keep", 1, "keep `NUMBER` former data folders that copies have replaced")
	f.DurationVar(&r.Timeout, "timeout", 0, "give up when the server makes no progress for this `TIME` (default 1m)")
	f.BoolVar(&noStart, "no-start", false, "do not start the server")
	_ = cmd.MarkFlagRequired("data") // fails only for an unknown flag
	_ = cmd.MarkFlagRequired("source")
	return cmd
}
