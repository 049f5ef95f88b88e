package adminclient

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/config"
)

// Credentials authenticate a command to a proxy's HTTP port and verify the proxy's certificate.
type Credentials struct {
	Token     string // ignored if TokenFile is set; empty means $LSNPROXY_HTTP_TOKEN
	TokenFile string
	CAFile    string
	Direct    bool // ignore http_proxy in the environment
}

// newHTTPClient adds the token to request and returns a client that also sends the token after a
// redirect to the coordinator. By default http.Client drops the header on a redirect to another
// host.
func (c *Credentials) newHTTPClient(request *http.Request) (*http.Client, error) {
	token, err := c.loadToken()
	if err != nil {
		return nil, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if c.Direct {
		transport.Proxy = nil
	}
	transport.TLSClientConfig, err = c.loadTLSConfig()
	if err != nil {
		return nil, err
	}
	return &http.Client{Transport: transport, CheckRedirect: func(next *http.Request, before []*http.Request) error {
		if len(before) > 3 {
			return errors.New("too many redirects between proxies")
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

func (c *Credentials) loadToken() (string, error) {
	if c.TokenFile == "" {
		return cmp.Or(c.Token, os.Getenv("LSNPROXY_HTTP_TOKEN")), nil
	}
	text, err := os.ReadFile(c.TokenFile)
	return strings.TrimSpace(string(text)), err
}

// loadTLSConfig returns a TLS configuration that trusts CAFile, $LSNPROXY_HTTP_CA_FILE or else the
// system's CAs.
func (c *Credentials) loadTLSConfig() (*tls.Config, error) {
	tlsConfig := &tls.Config{MinVersion: tls.VersionTLS12}
	file := cmp.Or(c.CAFile, os.Getenv("LSNPROXY_HTTP_CA_FILE"))
	if file == "" {
		return tlsConfig, nil
	}
	var err error
	tlsConfig.RootCAs, err = config.LoadCertPool(file)
	return tlsConfig, err
}
