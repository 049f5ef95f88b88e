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

func newMaintenanceCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "maintenance",
		Short: "Suspend automatic failover during planned server restarts",
		Long: `Start or end a maintenance window for planned server restarts. Until the window
expires or "off" ends it, an unresponsive leader is not replaced, and writes
wait for the leader for up to leader_wait. The window applies to all proxies,
and each proxy compares its end with the local clock.

You can send the command to any proxy; it reaches the coordinator from there.`,
	}
	var r adminclient.Client
	length := ""
	on := &cobra.Command{
		Use: "on [--for TIME] [--http HOST:PORT]", Short: "Start a maintenance window", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			d, err := admin.ParseMaintenance(length)
			if err != nil {
				return err
			}
			if err := r.Call(http.MethodPut, "/maintenance?for="+url.QueryEscape(d.String()), nil); err != nil {
				return err
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "maintenance until %s: an unresponsive leader is not replaced\n", time.Now().Add(d).Format(time.DateTime))
			return err
		},
	}
	on.Flags().StringVar(&length, "for", "", "end the window automatically after `TIME`, such as 90s, 10min or 2h (default 10min)")
	addClientFlags(on, &r)
	off := &cobra.Command{
		Use: "off [--http HOST:PORT]", Short: "End the maintenance window", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return r.Call(http.MethodDelete, "/maintenance", nil) },
	}
	addClientFlags(off, &r)
	cmd.AddCommand(on, off)
	return cmd
}
