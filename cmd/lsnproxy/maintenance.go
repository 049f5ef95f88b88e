package main

import (
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func maintenanceCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "maintenance",
		Short: "Announce that servers are restarted, so that a leader which is silent is not replaced",
		Long: `Announce that servers are restarted. Until it ends, by itself or by "off", a leader that
does not answer is not replaced; writes wait for it as long as leader_wait says. All
proxies know of it, and go by the clocks of their hosts.

Any proxy may be asked; it passes the request on to the coordinator.`,
	}
	var r adminclient.Client
	length := ""
	on := &cobra.Command{
		Use: "on [--for TIME] [--http HOST:PORT]", Short: "Announce it", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			d, err := admin.ParseMaintenance(length)
			if err != nil {
				return err
			}
			if err := r.Call(http.MethodPut, "/maintenance?for="+url.QueryEscape(d.String()), nil); err != nil {
				return err
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "until %s a leader that does not answer is not replaced\n", time.Now().Add(d).Format(time.DateTime))
			return err
		},
	}
	on.Flags().StringVar(&length, "for", "", "it ends by itself after `TIME`, as in 90s, 10min or 2h (default 10min)")
	addClientFlags(on, &r)
	off := &cobra.Command{
		Use: "off [--http HOST:PORT]", Short: "End it", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return r.Call(http.MethodDelete, "/maintenance", nil) },
	}
	addClientFlags(off, &r)
	cmd.AddCommand(on, off)
	return cmd
}
