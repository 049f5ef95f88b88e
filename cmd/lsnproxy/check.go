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
		Short: "Check a configuration and say everything that is wrong with it",
		Long: `Check a configuration and say everything that is wrong with it.

Without --user it also asks the servers whether the proxy may stream their WAL, and says what to grant if
not. That takes at most monitor.timeout and does not change the exit status. If no server
can be reached, it says nothing about the stream.`,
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
	cmd.Flags().StringVar(&user, "user", "", "ask the servers how the user `NAME` can log in through the proxy, and what is missing for it")
	cmd.Flags().BoolVar(&offline, "offline", false, "check only the configuration, without connecting to the servers")
	cmd.MarkFlagsMutuallyExclusive("offline", "user")
	return cmd
}
