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

func newRejoinCommand() *cobra.Command {
	var r failover.Rejoin
	noStart, options := false, ""
	cmd := &cobra.Command{
		Use:   "rejoin --data DIR --source CONNINFO [--pg-bin DIR] [--config FILE] [--slot NAME] [--options OPTIONS] [--no-start]",
		Short: "Make a former leader a follower of the current leader",
		Long: `Make a server a follower of the current leader. The server can be a former
leader, a follower that has diverged, or a follower that was down for too long.

The command stops the server, rewinds it with pg_rewind, starts it and waits
until it streams WAL from the leader. If the server cannot be rewound, a new
base backup replaces the data directory, and the old directory is kept next to
it. The server keeps its own name, port, addresses and other configuration.

Run the command on the server's host, as the owner of the data directory.
docs/rejoin.md lists the privileges that the role in --source needs, and
explains how to recover from errors.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if os.Geteuid() == 0 {
				return errors.New("run this command as the owner of the data directory: PostgreSQL's programs refuse to run as root")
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
	f.StringVar(&r.Data, "data", "", "the server's data directory, `DIR`")
	f.StringVar(&r.Source, "source", "", "the current leader, as a `CONNINFO` string or URI; the role needs the privileges for pg_rewind and replication")
	f.StringVar(&r.Bin, "pg-bin", "", "use PostgreSQL's programs in `DIR` (default: from PATH)")
	f.StringVar(&r.Config, "config", "", "the server's configuration `FILE` (default: taken from the server's last start, or found in the data directory or /etc/postgresql)")
	f.StringVar(&r.Slot, "slot", "", "create and use the replication slot `NAME` (default: keep primary_slot_name)")
	f.StringVar(&options, "options", "", "start the server with these `OPTIONS` on its command line, as pg_ctl -o does (default: the options of its last start)")
	f.StringArrayVar(&r.TablespaceMapping, "tablespace-mapping", nil, "relocate a tablespace that this server does not have yet from the leader's directory to another, `OLD=NEW`; may be repeated")
	f.IntVar(&r.Keep, "keep", 1, "keep this `NUMBER` of old data directories that base backups have replaced")
	f.DurationVar(&r.Timeout, "timeout", 0, "give up when the server makes no progress for this `TIME` (default 1m)")
	f.BoolVar(&noStart, "no-start", false, "do not start the server")
	_ = cmd.MarkFlagRequired("data") // fails only for an unknown flag
	_ = cmd.MarkFlagRequired("source")
	return cmd
}
