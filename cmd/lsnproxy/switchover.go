package main

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func switchoverCommand() *cobra.Command {
	var r adminclient.Client
	to := ""
	cmd := &cobra.Command{
		Use:   "switchover [--to HOST:PORT] [--http HOST:PORT]",
		Short: "Have another server lead, without an error for anybody",
		Long: `Have another server lead. New transactions are held, running ones may finish, the
follower catches up and is promoted. The old leader has to be made a follower of the
new one on its host, by lsnproxy rejoin or by the hook of that name.

Any proxy may be asked; it passes the request on to the coordinator.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s admin.Status
			if err := r.Call(http.MethodPost, "/switchover?to="+url.QueryEscape(to), nil); err != nil {
				return err
			}
			if err := r.Call(http.MethodGet, "/status", &s); err != nil {
				return err
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s leads on timeline %d\n", s.Cluster.Decree.Leader, s.Cluster.Decree.Timeline)
			return err
		},
	}
	cmd.Flags().StringVar(&to, "to", "", "the server that is to lead, `HOST:PORT` as in nodes (default: the one that is least behind)")
	addClientFlags(cmd, &r)
	return cmd
}
