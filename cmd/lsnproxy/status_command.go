package main

import (
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/admin"
)

func statusCommand() *cobra.Command {
	var r Client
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
				return ExitStatus(2)
			}
			return nil
		},
	}
	addClientFlags(cmd, &r)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print it as JSON")
	return cmd
}

func (r *Client) PrintStatus(to io.Writer, s *admin.Status, asJSON bool) error {
	if asJSON {
		e := json.NewEncoder(to)
		e.SetIndent("", "  ")
		return e.Encode(s)
	}
	r.askCoordinator(s)
	return printStatus(to, s)
}

// askCoordinator takes from the coordinator how far a change of the leader has come,
// unless it was that one that was asked.
func (r *Client) askCoordinator(s *admin.Status) {
	if s.Failover == nil || s.Cluster == nil || s.Failover.Coordinates {
		return
	}
	for _, m := range s.Cluster.Members {
		if m.ID != s.Cluster.Coordinator || m.HTTP == "" {
			continue
		}
		var there admin.Status
		coordinator := Client{Address: m.HTTP, Timeout: time.Second, DefaultHost: r.DefaultHost, Credentials: r.Credentials}
		if coordinator.Call(http.MethodGet, "/status", &there) == nil && there.Failover != nil && there.Failover.Coordinates {
			f := there.Failover
			s.Failover.Coordinates, s.Failover.Phase, s.Failover.Blocked, s.Failover.Why, s.Failover.Remedy = true, f.Phase, f.Blocked, f.Why, f.Remedy
		}
	}
}
