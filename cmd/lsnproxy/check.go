package main

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
)

func checkCommand() *cobra.Command {
	s := config.Source{DefaultHost: defaultHost}
	user, offline := "", false
	cmd := &cobra.Command{
		Use:   "check FILE [--user NAME]",
		Short: "Check a configuration and report all errors",
		Long: `Check a configuration and report all errors.

Without --user or --offline, the command also connects to the servers to test
whether the proxy may stream their WAL, and prints the missing privileges if it
may not. This test takes at most monitor.timeout and does not affect the exit
status. If no server is reachable, the test prints nothing.`,
		Args: fileArgument(&s),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := config.Load(s)
			if err != nil {
				return err
			}
			for _, w := range c.Warnings() {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", w)
			}
			found := config.Problems{Origin: cmp.Or(s.File, "configuration")}
			if c.CheckReachability(&found); len(found.List) > 0 {
				return &found
			}
			if _, err = fmt.Fprintln(cmd.OutOrStdout(), c.Summary()); err != nil {
				return err
			}
			for _, r := range c.Recommendations() {
				fmt.Fprintln(cmd.ErrOrStderr(), "note:", r)
			}
			config.ClearLibpqEnv()
			if user != "" {
				return proxy.CheckLogin(cmd.OutOrStdout(), &c, user)
			}
			if !offline {
				proxy.CheckStream(cmd.OutOrStdout(), &c)
			}
			return nil
		},
	}
	addSourceFlags(cmd, &s)
	cmd.Flags().StringVar(&user, "user", "", "report how the role `NAME` authenticates through the proxy, or what prevents its login")
	cmd.Flags().BoolVar(&offline, "offline", false, "check only the configuration, without connecting to the servers")
	cmd.MarkFlagsMutuallyExclusive("offline", "user")
	return cmd
}
