package main

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/child"
)

func statusCommand() *cobra.Command {
	var r adminclient.Client
	asJSON := false
	cmd := &cobra.Command{
		Use:   "status [--http HOST:PORT]",
		Short: "Show what a running proxy knows of the other proxies and of the servers",
		Long: `Show what a running proxy knows of the other proxies and of the servers: who leads, who
is left out and why, and what to do about it.

The exit status is 0 if writes are possible through the proxy, 2 if they are not at the
moment, and 1 if there is no answer from it.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s admin.Status
			if err := r.Call(http.MethodGet, "/status", &s); err != nil {
				return err
			}
			if err := r.PrintStatus(cmd.OutOrStdout(), &s, asJSON); err != nil {
				return err
			}
			if s.ReadOnly != "" {
				return child.ExitStatus(2)
			}
			return nil
		},
	}
	addClientFlags(cmd, &r)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print it as JSON")
	return cmd
}
