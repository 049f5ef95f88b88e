package main

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func newSwitchoverCommand() *cobra.Command {
	var r adminclient.Client
	to := ""
	cmd := &cobra.Command{
		Use:   "switchover [--to HOST:PORT] [--http HOST:PORT]",
		Short: "Switch the leader role to a follower without client errors",
		Long: `Switch the leader role to a follower. The proxies hold new transactions and let
running ones finish. The follower then catches up and is promoted. Afterwards,
make the former leader a follower with "lsnproxy rejoin" on its host, or with
the rejoin hook.

You can send the command to any proxy; it reaches the coordinator from there.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s admin.Status
			if err := r.Call(http.MethodPost, "/switchover?to="+url.QueryEscape(to), nil); err != nil {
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
	addClientFlags(cmd, &r)
	return cmd
}
