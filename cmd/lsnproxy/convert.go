package main

import (
	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/pgbouncer/convert"
)

func newConvertCommand() *cobra.Command {
	var o convert.Options
	cmd := &cobra.Command{
		Use:   "convert PGBOUNCER.INI [USERLIST.TXT]",
		Short: "Convert a PgBouncer configuration",
		Long: `Print an lsnproxy configuration that admits the same clients, as the same server
roles, as a PgBouncer configuration. If that is not possible, print the reasons
and exit with status 1. Other differences are listed on standard error and in
comments. The output contains the passwords that pgbouncer.ini contains.

  lsnproxy convert /etc/pgbouncer/pgbouncer.ini > lsnproxy.yaml
  lsnproxy check --config lsnproxy.yaml`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.File = args[0]
			if len(args) == 2 {
				o.Userlist = args[1]
			}
			return convert.Run(cmd.OutOrStdout(), cmd.ErrOrStderr(), o)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.Leader, "leader", nil, "`HOST:PORT` of the primary; all other servers are its replicas, and their entries become read-only (repeat it if the primary has several names)")
	f.StringVar(&o.MonitorUser, "monitor-user", "", "the `role` with which the proxy monitors the servers and runs auth_query")
	f.StringVar(&o.MonitorPasswordFile, "monitor-password-file", "", "the `file` with that role's password")
	f.BoolVar(&o.Force, "force", false, "print a draft to finish by hand even if it changes who can log in or write")
	return cmd
}
