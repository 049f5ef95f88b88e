package main

import (
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func newVoterCommand() *cobra.Command {
	var r adminclient.Client
	cmd := &cobra.Command{
		Use:   "voter",
		Short: "List or change the proxies that vote for the coordinator",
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
			Use: "list", Short: "List the proxies and show which are voters", Args: cobra.NoArgs,
			RunE: cmd.RunE,
		},
		change("add ID", "Make a cluster member a voter", http.MethodPut),
		change("remove ID", "Remove a voter, permanently or before its lost cluster.data is replaced", http.MethodDelete),
		{
			Use: "alone --http HOST:PORT", Short: "Make one proxy the only voter after the permanent loss of a majority", Args: cobra.NoArgs,
			Long: `Make the proxy at --http the only voter. Use this only if a majority of the
voters is permanently lost and writes cannot be restored in any other way. The
proxy continues with its current cluster state.

First make sure that the other proxies are stopped or have lost their
cluster.data. A proxy that returns must start with an empty cluster.data;
otherwise two coordinators may choose different leaders (split brain).
Afterwards, restore the other voters with "lsnproxy voter add ID".`,
			RunE: func(*cobra.Command, []string) error { return r.Call(http.MethodPost, "/voters/alone", nil) },
		},
	} {
		addClientFlags(c, &r)
		cmd.AddCommand(c)
	}
	return cmd
}
