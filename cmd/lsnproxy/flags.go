package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

// addClientFlags adds the flags that select a running proxy and authenticate to it. Defaults from
// the environment are read when the command runs.
func addClientFlags(cmd *cobra.Command, r *adminclient.Client) {
	r.DefaultHost = defaultHost
	cmd.Flags().StringVar(&r.Address, "http", "", "connect to the proxy's HTTP port at `HOST:PORT` or https://HOST:PORT (default $LSNPROXY_HTTP, else "+config.DefaultsFor(defaultHost).HTTP+")")
	addCredentialFlags(cmd, &r.Credentials)
}

func addCredentialFlags(cmd *cobra.Command, c *adminclient.Credentials) {
	cmd.Flags().StringVar(&c.TokenFile, "http-token-file", "", "read the proxy's http_token from `FILE` (default: the token in $LSNPROXY_HTTP_TOKEN)")
	cmd.Flags().StringVar(&c.CAFile, "http-ca-file", "", "verify the proxy's HTTPS certificate with the CA in `FILE` (default $LSNPROXY_HTTP_CA_FILE, else the system's CAs)")
}

// addSettingFlags adds --set and its shorthands --listen and --http. If several flags set the same
// key, the last one applies.
func addSettingFlags(cmd *cobra.Command, s *config.Source) {
	set := func(flag, prefix, usage string) {
		cmd.Flags().Func(flag, usage, func(value string) error {
			s.Overrides = append(s.Overrides, prefix+value)
			return nil
		})
	}
	set("listen", "listen=", "listen for clients on `HOST:PORT`; port 0 selects a free port (default "+config.DefaultsFor(defaultHost).Listen+")")
	set("http", "http=", "serve metrics, health checks and the web UI on `HOST:PORT`; \"\" disables HTTP (default "+config.DefaultsFor(defaultHost).HTTP+")")
	set("set", "", "set a configuration key with `KEY=VALUE`, such as pool.size=40; may be repeated")
}

// addSourceFlags adds --config, --node and the flags of addSettingFlags.
func addSourceFlags(cmd *cobra.Command, s *config.Source) {
	f := cmd.Flags()
	f.StringVarP(&s.File, "config", "c", "", "read the configuration from `FILE`; configs/lsnproxy.yaml explains every key")
	f.StringArrayVar(&s.Nodes, "node", nil, "use the PostgreSQL server at `HOST:PORT`; repeat for each server, in any order")
	addSettingFlags(cmd, s)
}

// acceptConfigFileArg accepts the configuration file as a positional argument, as an alternative to
// --config.
func acceptConfigFileArg(s *config.Source) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		switch {
		case len(args) == 0:
			return nil
		case len(args) > 1 || s.File != "":
			return fmt.Errorf("unexpected %q: specify only one configuration file", args[len(args)-1])
		}
		s.File = args[0]
		return nil
	}
}
