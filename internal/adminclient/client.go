package adminclient

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"reflect"
	"strings"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

// Client sends requests to the HTTP port of a running proxy.
type Client struct {
	Address     string        // HOST, HOST:PORT or a URL; TLS needs https://
	Timeout     time.Duration // 0 means one minute
	DefaultHost string        // host of the default address; empty means loopback
	Credentials
}

// Call sends a request and decodes the JSON response into result, unless result is nil. It follows
// redirects to the coordinator. For an error status, the response body becomes the error. Control
// characters in the result's strings are escaped, so that they can be printed.
func (r *Client) Call(method, path string, result any) error {
	err := r.callVerbatim(method, path, result)
	escapeStrings(reflect.ValueOf(result))
	return err
}

// Status returns the proxy's status unchanged, for PrintStatus.
func (r *Client) Status() (*admin.Status, error) {
	var s admin.Status
	return &s, r.callVerbatim(http.MethodGet, "/status", &s)
}

// Post sends a value as JSON, and decodes the response into result unchanged.
func (r *Client) Post(ctx context.Context, path string, value, result any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	body, err := r.sendRequest(ctx, http.MethodPost, path, text)
	if err != nil {
		return err
	}
	defer body.Close()
	return json.NewDecoder(body).Decode(result)
}

func (r *Client) callVerbatim(method, path string, result any) error {
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(r.Timeout, time.Minute))
	defer cancel()
	body, err := r.sendRequest(ctx, method, path, nil)
	if err != nil {
		return err
	}
	defer body.Close()
	if result == nil {
		return nil
	}
	return json.NewDecoder(body).Decode(result)
}

// sendRequest sends a request and returns the response body, which can be read until ctx ends. The
// caller closes the body.
func (r *Client) sendRequest(ctx context.Context, method, path string, content []byte) (io.ReadCloser, error) {
	defaultAddress := config.DefaultsFor(r.DefaultHost).HTTP
	base := baseURL(cmp.Or(r.Address, os.Getenv("LSNPROXY_HTTP"), defaultAddress))
	request, err := http.NewRequestWithContext(ctx, method, base+path, bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	client, err := r.newHTTPClient(request)
	if err != nil {
		return nil, err
	}
	request.Close = true
	response, err := client.Do(request)
	if err != nil {
		return nil, explainRequestError(request.URL.Host, defaultAddress, err)
	}
	if response.StatusCode >= 300 {
		defer response.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(response.Body, 4096))
		return nil, errors.New(EscapeText(strings.TrimSpace(string(text))))
	}
	return response.Body, nil
}

// baseURL converts HOST, HOST:PORT or a URL to a base URL.
func baseURL(address string) string {
	if strings.Contains(address, "://") {
		return strings.TrimRight(address, "/")
	}
	if _, _, err := net.SplitHostPort(address); err != nil {
		_, port, _ := net.SplitHostPort(config.Defaults().HTTP)
		address = net.JoinHostPort(strings.Trim(address, "[]"), port)
	}
	return admin.BaseURL(address)
}

// explainRequestError describes a request that got no response. EOF or a reset suggests the wrong
// port: PostgreSQL and the proxy's client port close the connection on an HTTP request.
func explainRequestError(host, defaultAddress string, err error) error {
	var detail *url.Error
	if errors.As(err, &detail) {
		err = detail.Err
		if last, invalid := url.Parse(detail.URL); invalid == nil { // after a redirect, that is the coordinator
			host = cmp.Or(EscapeText(last.Host), host)
		}
	}
	closed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	if closed {
		err = fmt.Errorf("%s has stopped, or does not speak HTTP: if that is the port for clients, use the address of the key http instead (%s by default)", host, defaultAddress)
	} else {
		err = fmt.Errorf("no response from a proxy at %s: %w", host, err)
	}
	if (closed || errors.Is(err, context.DeadlineExceeded)) && detail != nil && detail.Op != "Get" {
		return fmt.Errorf("%w; the command may still be in progress: see lsnproxy status", err)
	}
	return err
}
