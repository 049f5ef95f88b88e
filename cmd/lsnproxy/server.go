package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func newServerCommand() *cobra.Command {
	var r adminclient.Client
	var change admin.DeadServerChange
	run := func(cmd *cobra.Command, args []string) error {
		change.Address, change.Revive = args[0], cmd.Name() == "revive"
		var effect string
		var err error
		if cmd.Name() == "adopt" {
			effect, err = r.Adopt(change.Address, change.AcceptDataLoss)
		} else {
			effect, err = r.SetDead(change)
		}
		if err != nil {
			return err
		}
		_, err = fmt.Fprintln(cmd.OutOrStdout(), effect)
		return err
	}
	dead := &cobra.Command{
		Use: "dead HOST:PORT [--accept-data-loss]", Short: "Declare a server permanently lost", Args: cobra.ExactArgs(1), RunE: run,
		Long: `Declare a PostgreSQL server permanently lost. A failover that has chosen it, or
that waits for it, continues without it. No proxy uses the server until you run
"lsnproxy server revive", even if it responds again.

A working leader cannot be declared dead. With failover.durability sync, the
command also fails if the server may have the only copy of an acknowledged
commit, unless you pass --accept-data-loss.

You can send the command to any proxy; it reaches the coordinator from there.`,
	}
	dead.Flags().BoolVar(&change.AcceptDataLoss, "accept-data-loss", false, "let the current failover lose the commits that only this server has")
	revive := &cobra.Command{
		Use: "revive HOST:PORT", Short: "Use a dead server again after it has been rebuilt", Args: cobra.ExactArgs(1), RunE: run,
		Long: `Withdraw the declaration that a server is dead. If a failover had chosen the
server, it may have been promoted: first rebuild it from a new base backup.`,
	}
	adopt := &cobra.Command{
		Use: "adopt HOST:PORT [--accept-data-loss]", Short: "Make a server that someone else has promoted the leader", Args: cobra.ExactArgs(1), RunE: run,
		Long: `Make a server the leader that was promoted by hand or restored from a backup.
The proxies do that by themselves only if the leader has failed, and a failover
could have chosen that server.

If it could not have, the command says what would be lost, and fails unless you
pass --accept-data-loss. Agents then rewind the other servers to the new leader.`,
	}
	adopt.Flags().BoolVar(&change.AcceptDataLoss, "accept-data-loss", false, "give up the commits that this server lacks")
	addClientFlags(adopt, &r)
	addClientFlags(dead, &r)
	addClientFlags(revive, &r)
	cmd := &cobra.Command{
		Use: "server (dead | revive | adopt) HOST:PORT", Short: "Declare a PostgreSQL server dead, revive it, or adopt it as the leader", Args: cobra.NoArgs,
		// A mistyped "serve" must fail, not print the help and exit with status 0.
		RunE: func(*cobra.Command, []string) error {
			return errors.New(`"server" needs the subcommand dead, revive or adopt; to run the proxy, use "serve"`)
		},
	}
	cmd.AddCommand(dead, revive, adopt)
	return cmd
}
