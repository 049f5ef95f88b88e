package main

import (
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

func newReloadCommand() *cobra.Command {
	var r adminclient.Client
	cmd := &cobra.Command{
		Use:   "reload [--http HOST:PORT]",
		Short: "Reload the configuration of a running proxy",
		Long: `Reload the configuration of a running proxy, as SIGHUP does. Clients stay
connected. The command lists the changed keys by when they take effect: at once,
for new connections, or after a restart. If the new configuration is invalid,
the proxy keeps the old one.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var changes []admin.Change
			if err := r.Call(http.MethodPost, "/reload", &changes); err != nil {
				return err
			}
			var b strings.Builder
			for _, line := range []struct{ when, text string }{
				{admin.AtOnce, "changed: "}, {admin.NewConnections, "changed for new connections: "}, {admin.Restart, "changed in the file, needs a restart: "},
			} {
				if keys := config.ChangedKeys(changes, line.when); len(keys) > 0 {
					b.WriteString(line.text + strings.Join(keys, ", ") + "\n")
				}
			}
			if b.Len() == 0 {
				b.WriteString("no changes\n")
			}
			_, err := cmd.OutOrStdout().Write([]byte(b.String()))
			return err
		},
	}
	addClientFlags(cmd, &r)
	return cmd
}
