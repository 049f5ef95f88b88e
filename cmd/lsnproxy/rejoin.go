package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/rejoin"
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
			return runOnServer(cmd, &r, func(ctx context.Context) error {
				if noStart {
					return r.Run(ctx)
				}
				return r.Follow(ctx, options)
			})
		},
	}
	addRejoinFlags(cmd, &r, &options, &noStart)
	return cmd
}

func newCloneCommand() *cobra.Command {
	var r failover.Rejoin
	var o rejoin.CloneOptions
	cmd := &cobra.Command{
		Use:   "clone --data DIR --source CONNINFO (--name NAME [--set NAME=VALUE]... | --replace)",
		Short: "Add or rebuild a follower with a new copy of the leader",
		Long: `Make a follower from a base backup of the leader, start it, and wait until it
streams WAL from the leader. The command shows the progress of the copy.

In an empty or missing directory, the follower gets the leader's configuration
files, with --name as its cluster_name and replication slot. With --replace, a
server that is in the directory keeps its own configuration, and its old data
directory is kept next to the new one.

Run the command on the follower's host, as the server's operating system user.
See docs/rejoin.md.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runOnServer(cmd, &r, func(ctx context.Context) error { return r.Clone(ctx, o) })
		},
	}
	addRejoinFlags(cmd, &r, &o.Options, &o.NoStart)
	f := cmd.Flags()
	f.StringVar(&o.Name, "name", "", "the new server's cluster_name, `NAME`; also the default for --slot")
	f.StringArrayVar(&o.Settings, "set", nil, "give the new server another setting than the leader has, such as its port, as `NAME=VALUE`; may be repeated")
	f.BoolVar(&o.Replace, "replace", false, "stop the server that is in the directory, and replace its data")
	return cmd
}

// runOnServer completes the options from the flags, and runs a command that changes the local server.
func runOnServer(cmd *cobra.Command, r *failover.Rejoin, run func(context.Context) error) error {
	if os.Geteuid() == 0 {
		return errors.New("run this command as the owner of the data directory: PostgreSQL's programs refuse to run as root")
	}
	if r.Keep == 0 {
		r.Keep = -1 // keep no old directory; 0 would select the default
	}
	r.Log = config.NewLogger(config.Defaults().Log, slog.LevelInfo, cmd.ErrOrStderr())
	r.LockWait = 10 * time.Second // the agent may be repeating an attempt that fails
	r.Progress = newProgressDisplay(cmd.ErrOrStderr())
	ctx, stop := notifyOnExitSignal(cmd.Context())
	defer stop()
	return runAndArchive(ctx, r, run)
}

// runAndArchive archives the kept WAL after a failure too, because the server takes it for archived from then on.
func runAndArchive(ctx context.Context, r *failover.Rejoin, run func(context.Context) error) error {
	err := run(ctx)
	if _, missing := os.Stat(r.Data); missing != nil { // a clone has failed
		return err
	}
	defer time.AfterFunc(2*time.Second, func() {
		if err != nil {
			r.Log.Error("the command has failed", "error", err)
		}
		r.Log.Info("waiting for archive_command on the WAL in DATA.unarchived; a server that has rejoined may be started meanwhile")
	}).Stop()
	if err := r.ArchiveKeptWAL(ctx); err != nil {
		r.Log.Warn("the archive may lack the WAL in DATA.unarchived until an agent or this command has archived it", "data", r.Data, "error", err)
	}
	return err
}

// newProgressDisplay returns a function that prints a line whenever a copy has advanced by a percent.
func newProgressDisplay(w io.Writer) func(copied, total uint64) {
	shown := -1
	return func(copied, total uint64) {
		if percent := int(100 * copied / max(total, copied, 1)); percent != shown {
			shown = percent
			fmt.Fprintf(w, "copied %d of %d MB (%d%%)\n", copied>>20, total>>20, percent)
		}
	}
}

func addRejoinFlags(cmd *cobra.Command, r *failover.Rejoin, options *string, noStart *bool) {
	f := cmd.Flags()
	f.StringVar(&r.Data, "data", "", "the server's data directory, `DIR`")
	f.StringVar(&r.Source, "source", "", "the current leader, as a `CONNINFO` string or URI; the role needs the privileges for pg_rewind and replication")
	f.StringVar(&r.Bin, "pg-bin", "", "use PostgreSQL's programs in `DIR` (default: from PATH)")
	f.StringVar(&r.Config, "config", "", "the server's configuration `FILE` (default: taken from the server's last start, or found in the data directory or /etc/postgresql)")
	f.StringVar(&r.Slot, "slot", "", "create and use the replication slot `NAME` (default: keep primary_slot_name)")
	f.StringVar(options, "options", "", "start the server with these `OPTIONS` on its command line, as pg_ctl -o does (default: the options of its last start)")
	f.StringArrayVar(&r.TablespaceMapping, "tablespace-mapping", nil, "relocate a tablespace that this server does not have yet from the leader's directory to another, `OLD=NEW`; may be repeated")
	f.IntVar(&r.Keep, "keep", 1, "keep this `NUMBER` of old data directories that base backups have replaced, or more while space lasts; 0 or less keeps none")
	f.DurationVar(&r.Timeout, "timeout", 0, "give up when the server makes no progress for this `TIME` (default 1m)")
	f.BoolVar(noStart, "no-start", false, "do not start the server")
	_ = cmd.MarkFlagRequired("data") // fails only for an unknown flag
	_ = cmd.MarkFlagRequired("source")
}
