// Command lsnproxy is a PostgreSQL proxy for applications that read from
// followers and want to see what they wrote.
package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/child"
)

// DefaultHost is the host of the default listen addresses. The container image sets it to 0.0.0.0
// with the linker flag -X main.DefaultHost, so it must stay in this package.
var defaultHost = "127.0.0.1"

func main() {
	err := root().Execute()
	var status child.ExitStatus
	switch {
	case err == nil:
	case errors.As(err, &status):
		os.Exit(int(status))
	default:
		fmt.Fprintln(os.Stderr, "lsnproxy:", err)
		os.Exit(1)
	}
}

func root() *cobra.Command {
	r := &cobra.Command{
		Use:   "lsnproxy",
		Short: "A PostgreSQL proxy: writes to the leader, reads on followers that have applied what the session wrote",
		// An error of a command is not about how it was called.
		SilenceUsage:  true,
		SilenceErrors: true,
		Version:       versionText(),
	}
	r.SetVersionTemplate(versionLine())
	r.AddCommand(serveCommand(), demoCommand(), checkCommand(), statusCommand(), showCommand(), voterCommand(), switchoverCommand(),
		maintenanceCommand(), pauseCommand(), rejoinCommand(), reloadCommand(), convertCommand(), shareCommand(), versionCommand())
	return r
}
