// Command lsnproxy is a PostgreSQL connection pooler with read/write splitting. It sends writes to
// the leader (the primary) and reads to followers (replicas) that have replayed the writes that the
// client must see.
//
// This package only defines the commands and their flags, one file per command. The packages under
// internal do the work.
package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/child"
)

// defaultHost is the host of the default listen addresses. The container image sets it to 0.0.0.0
// with the linker flag -X main.defaultHost, so it must stay in this package.
var defaultHost = "127.0.0.1"

func main() {
	err := newRootCommand().Execute()
	var status child.ExitStatus
	switch {
	case err == nil:
	case errors.As(err, &status):
		os.Exit(int(status))
	default:
		fmt.Fprintln(os.Stderr, "lsnproxy:", adminclient.EscapeText(err.Error()))
		os.Exit(1)
	}
}

func newRootCommand() *cobra.Command {
	r := &cobra.Command{
		Use:   "lsnproxy",
		Short: "A PostgreSQL connection pooler with read/write splitting",
		Long: `lsnproxy is a PostgreSQL connection pooler with read/write splitting.

It sends writes to the leader (the primary) and reads to followers (replicas).
By default, a read runs on a follower only if it will see every commit that was
acknowledged through lsnproxy. The proxy can follow a failover by Patroni or a
similar tool, or perform the failover itself.

To try it on a local cluster, run "lsnproxy demo".`,
		// Most errors are not usage errors, so do not print the usage with them.
		SilenceUsage:  true,
		SilenceErrors: true,
		Version:       versionText(),
	}
	r.SetVersionTemplate(versionLine())
	r.AddCommand(newServeCommand(), newAgentCommand(), newDemoCommand(), newCheckCommand(), newStatusCommand(), newShowCommand(), newVoterCommand(), newSwitchoverCommand(),
		newMaintenanceCommand(), newServerCommand(), newPauseCommand(), newRejoinCommand(), newCloneCommand(), newReloadCommand(), newConvertCommand(), newShareCommand(), newVersionCommand())
	r.AddCommand(controlCommands()...)
	return r
}
