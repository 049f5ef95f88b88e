package main

import (
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func voterCommand() *cobra.Command {
	var r adminclient.Client
	cmd := &cobra.Command{
		Use:   "voter",
		Short: "Say which proxies elect the coordinator; alone: show them",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return r.PrintVoters(cmd.OutOrStdout()) },
	}
	addClientFlags(cmd, &r)
	change := func(use, short, method string) *cobra.Command {
		return &cobra.Command{
			Use: use, Short: short, Args: cobra.ExactArgs(1),
			RunE: func(_ *cobra.Command, args []string) error {
				return r.Call(method, "/voters/"+url.PathEscape(args[0]), nil)
			},
		}
	}
	for _, c := range []*cobra.Command{
		{
			Use: "list", Short: "Show which proxies there are, and who votes", Args: cobra.NoArgs,
			RunE: cmd.RunE,
		},
		change("add ID", "Give a proxy that is a member a vote", http.MethodPut),
		change("remove ID", "Take a proxy's vote away, for good or before its lost directory is replaced", http.MethodDelete),
		{
			Use: "alone --http HOST:PORT", Short: "Make the proxy there the only voter: when a majority is gone for good", Args: cobra.NoArgs,
			Long: `Make the proxy there the only voter, when a majority of the voters is gone for good and
nothing else brings writing back. It goes on with all that it knows.

Before, make sure that the others do not run, or have lost their cluster.data; those that
return must do so with an empty one, else there may be two who say which server leads.
Afterwards give them their votes again: lsnproxy voter add ID.`,
			RunE: func(*cobra.Command, []string) error { return r.Call(http.MethodPost, "/voters/alone", nil) },
		},
	} {
		addClientFlags(c, &r)
		cmd.AddCommand(c)
	}
	return cmd
}
