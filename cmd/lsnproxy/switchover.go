package main

import (
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func newSwitchoverCommand() *cobra.Command {
	var r adminclient.Client
	to, acceptSlotLoss := "", false
	cmd := &cobra.Command{
		Use:   "switchover [--to HOST:PORT] [--accept-slot-loss] [--http HOST:PORT]",
		Short: "Switch the leader role to a follower without client errors",
		Long: `Switch the leader role to a follower. The proxies hold new transactions and let
running ones finish. The follower then catches up and is promoted. The former
leader's agent shuts it down and makes it a follower. Without an agent, use
"lsnproxy rejoin" on its host, or the rejoin hook.

You can send the command to any proxy; it reaches the coordinator from there.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s admin.Status
			if err := r.Call(http.MethodPost, adminclient.SwitchoverPath(to, acceptSlotLoss), nil); err != nil {
				return err
			}
			if err := r.Call(http.MethodGet, "/status", &s); err != nil {
				return err
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s is the leader on timeline %d\n", s.Cluster.Decree.Leader, s.Cluster.Decree.Timeline)
			return err
		},
	}
	cmd.Flags().StringVar(&to, "to", "", "promote the follower at `HOST:PORT`, as listed in nodes (default: the follower with the least lag)")
	cmd.Flags().BoolVar(&acceptSlotLoss, "accept-slot-loss", false, "go ahead even if the follower lacks logical replication slots of the leader")
	addClientFlags(cmd, &r)
	return cmd
}
