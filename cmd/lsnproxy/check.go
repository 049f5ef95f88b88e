package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/child"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
)

func newCheckCommand() *cobra.Command {
	s := config.Source{DefaultHost: defaultHost}
	user, offline, strict := "", false, false
	cmd := &cobra.Command{
		Use:   "check FILE [--user NAME]",
		Short: "Check a configuration and test it against the servers",
		Long: `Check a configuration and test it against the servers.

On every server, the command tests the monitor login, the health checks, the
password hash lookup, the WAL stream and the privileges that failover.mode needs.
It prints each missing GRANT, ALTER ROLE or pg_hba.conf line, and changes nothing.

The exit status is 1 if the configuration is invalid, if servers respond but the
proxy could use none of them, or if the role given with --user cannot log in.
Otherwise it is 0, even if servers are unreachable. With --strict, it is 1 after
any error or warning.`,
		Args: acceptConfigFileArg(&s),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := config.Load(s)
			if err != nil {
				return err
			}
			warnings := c.Warnings()
			for _, w := range warnings {
				fmt.Fprintln(cmd.ErrOrStderr(), "warning:", w)
			}
			found := config.Problems{Origin: cmp.Or(s.File, "configuration")}
			if c.CheckReachability(&found); len(found.List) > 0 {
				return &found
			}
			defer func() { // deferred, so that this output follows the summary line
				for _, r := range c.Recommendations() {
					fmt.Fprintln(cmd.ErrOrStderr(), "note:", r)
				}
			}()
			config.ClearLibpqEnv()
			var result proxy.CheckResult
			if !offline {
				result = proxy.CheckServers(cmd.OutOrStdout(), &c)
			}
			result.Warnings += len(warnings)
			if user != "" {
				if err := proxy.CheckLogin(cmd.OutOrStdout(), &c, user); err != nil {
					return err
				}
			}
			return printCheckResult(cmd.OutOrStdout(), &c, result, strict)
		},
	}
	addSourceFlags(cmd, &s)
	cmd.Flags().StringVar(&user, "user", "", "also report how the role `NAME` can log in through the proxy, and what is missing")
	cmd.Flags().BoolVar(&offline, "offline", false, "check only the configuration, without connecting to the servers")
	cmd.Flags().BoolVar(&strict, "strict", false, "exit with status 1 after any error or warning, including an unreachable server")
	cmd.MarkFlagsMutuallyExclusive("offline", "user")
	return cmd
}

// printCheckResult prints the result of `lsnproxy check` in one line, and returns the exit status as an
// error unless it is 0. Scripts run the check before they start the proxy. So unless strict is set,
// a problem is fatal only if no server is usable and one of them has refused the proxy.
func printCheckResult(w io.Writer, c *config.Config, r proxy.CheckResult, strict bool) error {
	servers := r.Usable + r.Refusing + r.Unchecked
	var status error
	verdict := fmt.Sprintf("not ok: the proxy can use %d of %d servers; errors: %d, warnings: %d", r.Usable, servers, r.Errors, r.Warnings)
	switch {
	case r.Refusing > 0 && r.Usable == 0, strict && r.Errors+r.Warnings > 0:
		status = child.ExitStatus(1)
		if servers == 0 {
			verdict = fmt.Sprintf("not ok: warnings: %d", r.Warnings)
		}
	case r.Errors > 0:
	case r.Unchecked > 0:
		verdict = fmt.Sprintf("%s; %d of %d servers not checked", c.Summary(), r.Unchecked, servers)
	default:
		verdict = c.Summary()
	}
	_, err := fmt.Fprintln(w, verdict)
	return errors.Join(status, err)
}
