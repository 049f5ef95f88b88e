package main

import (
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
)

const controlHelp = `

You can send the command to any proxy. It applies to all proxies of a cluster,
and prints which of them applied it. "lsnproxy show controls" lists what is in
force.`

// operatorCommand returns a command that sends one request. The request's path is its argument
// between prefix and suffix.
func operatorCommand(cmd *cobra.Command, method, prefix, suffix string) *cobra.Command {
	var r adminclient.Client
	cmd.Args = cobra.ExactArgs(1)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return r.RunControl(cmd.OutOrStdout(), method, prefix+url.PathEscape(args[0])+suffix)
	}
	addClientFlags(cmd, &r)
	return cmd
}

// controlCommands returns the commands that act on clients, statements and followers.
func controlCommands() []*cobra.Command {
	client := &cobra.Command{
		Use: "client", Short: "Cancel a client's statement or disconnect the client",
		Long: `Cancel the running statement of a client, or disconnect the client. ID is the
id column of "lsnproxy show clients". In a cluster the ID names the client's
proxy, and you can send the command to any proxy.`,
	}
	client.AddCommand(
		operatorCommand(&cobra.Command{Use: "cancel ID", Short: "Cancel the running statement of a client"}, http.MethodPost, "/clients/", "/cancel"),
		operatorCommand(&cobra.Command{Use: "disconnect ID", Short: "Disconnect a client and roll back its transaction"}, http.MethodPost, "/clients/", "/disconnect"))
	return []*cobra.Command{
		client,
		operatorCommand(&cobra.Command{
			Use: "block FINGERPRINT", Short: "Refuse a statement on all proxies",
			Long: "Refuse a statement until it is unblocked. SHOW QUERIES lists the fingerprints.\nStatements that are already running continue." + controlHelp,
		}, http.MethodPut, "/blocks/", ""),
		operatorCommand(&cobra.Command{Use: "unblock FINGERPRINT", Short: "Allow a blocked statement again"}, http.MethodDelete, "/blocks/", ""),
		operatorCommand(&cobra.Command{
			Use: "drain HOST:PORT", Short: "Send no new reads to a follower",
			Long: "Send no new reads to a follower until it is undrained. Reads that are already\nrunning continue, and the follower can still be promoted." + controlHelp,
		}, http.MethodPut, "/drains/", ""),
		operatorCommand(&cobra.Command{Use: "undrain HOST:PORT", Short: "Send reads to a drained follower again"}, http.MethodDelete, "/drains/", ""),
		resumeCommand(),
	}
}

func resumeCommand() *cobra.Command {
	var r adminclient.Client
	cmd := &cobra.Command{
		Use: "resume --writes", Short: "End a pause of writes", Args: cobra.NoArgs,
		Long: `End a pause that "lsnproxy pause --writes" or the console's PAUSE WRITES began.` + controlHelp,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return r.RunControl(cmd.OutOrStdout(), http.MethodDelete, "/write-pause")
		},
	}
	cmd.Flags().Bool("writes", false, "resume writes (required)")
	_ = cmd.MarkFlagRequired("writes") // fails only for an unknown flag
	addClientFlags(cmd, &r)
	return cmd
}
