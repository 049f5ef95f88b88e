package main

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/spf13/cobra"
)

// credentials are what a command needs to be heeded by a proxy on another host.
type credentials struct {
	token     string // "": that of the environment or of the file
	tokenFile string
	caFile    string
}

func addCredentialFlags(cmd *cobra.Command, c *credentials) {
	cmd.Flags().StringVar(&c.tokenFile, "http-token-file", "", "take the proxy's http_token from `FILE` (default: the token in $LSNPROXY_HTTP_TOKEN)")
	cmd.Flags().StringVar(&c.caFile, "http-ca-file", "", "with https: the authority that vouches for the proxy is in `FILE` (default $LSNPROXY_HTTP_CA_FILE, else those that the system trusts)")
}

// client is one that brings the token along, also to the coordinator to which a proxy may
// redirect. http.Client by itself would leave it out there: that is another host.
func (c *credentials) client(request *http.Request) (*http.Client, error) {
	token, err := c.bearer()
	if err != nil {
		return nil, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if transport.TLSClientConfig, err = c.trusted(); err != nil {
		return nil, err
	}
	return &http.Client{Transport: transport, CheckRedirect: func(next *http.Request, before []*http.Request) error {
		if len(before) > 3 {
			return errors.New("proxies redirect each other in a circle")
		}
		if before[0].URL.Scheme == "https" && next.URL.Scheme != "https" {
			return fmt.Errorf("redirected to %s, which is not encrypted", next.URL.Host)
		}
		if token != "" {
			next.Header.Set("Authorization", "Bearer "+token)
		}
		return nil
	}}, nil
}

func (c *credentials) bearer() (string, error) {
	if c.tokenFile == "" {
		return cmp.Or(c.token, os.Getenv("LSNPROXY_HTTP_TOKEN")), nil
	}
	text, err := os.ReadFile(c.tokenFile)
	return strings.TrimSpace(string(text)), err
}

// trusted says who may vouch for a proxy.
func (c *credentials) trusted() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	file := cmp.Or(c.caFile, os.Getenv("LSNPROXY_HTTP_CA_FILE"))
	if file == "" {
		return config, nil
	}
	var err error
	config.RootCAs, err = certificates(file)
	return config, err
}
