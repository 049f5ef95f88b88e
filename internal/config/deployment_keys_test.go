package config

import (
	"strings"
	"testing"
)

// TestDeploymentKeys checks the validation of cancel_peers and servers.server_name.
func TestDeploymentKeys(t *testing.T) {
	for settings, want := range map[string]string{
		"cancel_peers=a:6432,[::1]:6432":                        "",
		"cancel_peers=a":                                        "cancel_peers[0]: want host:port",
		"cancel_peers=/run:6432":                                "cancel_peers[0]: want a TCP address",
		"cancel_peers=a:1,a:1":                                  "cancel_peers[1]: a:1 is listed twice",
		"cancel_peers=a:1 cluster.bind=127.0.0.1:7946":          "cancel_peers: cannot be used with cluster.bind",
		"servers.server_name=db-r servers.ca_file=system":       "",
		"servers.server_name=db-r servers.tls=verify-full":      "",
		"servers.server_name=db-r":                              "servers.server_name: would not be verified",
		"servers.server_name=db-r servers.tls=verify-ca":        "servers.server_name: would not be verified",
		"servers.server_name=db-r:5432 servers.tls=verify-full": "servers.server_name: want a host name",
	} {
		c, err := Load(Source{Nodes: []string{"db:5432"}, Overrides: strings.Fields(settings)})
		if (err != nil) != (want != "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", settings, err, want)
		}
		if err == nil && c.Servers.TLSOptions().ServerName != c.Servers.ServerName {
			t.Errorf("%s: the TLS options lack the name", settings)
		}
	}
}
