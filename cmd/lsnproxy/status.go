package main

import (
	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/child"
)

func newStatusCommand() *cobra.Command {
	var r adminclient.Client
	asJSON := false
	cmd := &cobra.Command{
		Use:   "status [--http HOST:PORT]",
		Short: "Show the state of the servers and of the proxy cluster",
		Long: `Show the state of the servers and of the proxy cluster, as a running proxy sees
it: the health verdict, the leader, the replication lag, and any server that is
out of rotation, with the reason and a suggested action.

The exit status is 0 if writes through the proxy are possible, 2 if they are
currently not possible, 3 if clients are blocked otherwise, such as by a pause
or an exhausted pool, and 1 if the proxy does not respond.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := r.Status()
			if err != nil {
				return err
			}
			if err := r.PrintStatus(cmd.OutOrStdout(), s, asJSON); err != nil {
				return err
			}
			if s.ReadOnly != "" {
				return child.ExitStatus(2)
			}
			if s.Health != nil && s.Health.Blocked() {
				return child.ExitStatus(3)
			}
			return nil
		},
	}
	addClientFlags(cmd, &r)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the output as JSON")
	return cmd
}
