package main

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

func newShowCommand() *cobra.Command {
	var r adminclient.Client
	asJSON := false
	cmd := &cobra.Command{
		Use:   "show [NAME]",
		Short: "Show an admin console table, such as nodes, pools or clients",
		Long: `Print the table that SHOW NAME returns on the admin console: nodes, pools,
clients, servers, config, failovers and more. Without a name, list the tables.
The command uses HTTP, so it works even if the console is disabled. The table
queries contains the text of statements, and needs the proxy's http_token.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			name := "help"
			if len(args) > 0 {
				name = strings.ToLower(args[0])
			}
			method := http.MethodGet
			if name == "activity" { // queries every server, so the proxy treats it as a command
				method = http.MethodPost
			}
			var rows json.RawMessage
			if err := r.Call(method, "/show/"+url.PathEscape(name), &rows); err != nil {
				return err
			}
			if asJSON {
				_, err := adminclient.Terminal{To: cmd.OutOrStdout()}.Write(append(rows, '\n'))
				return err
			}
			return adminclient.PrintRows(cmd.OutOrStdout(), rows)
		},
	}
	addClientFlags(cmd, &r)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the output as JSON")
	return cmd
}
