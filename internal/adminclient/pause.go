package adminclient

import (
	"context"
	"errors"
	"io"
	"net/http"
)

// Pause pauses one or more proxies. Each proxy stays paused only while its HTTP request is open, so
// all proxies resume if this process dies.
type Pause struct {
	Addresses []string // HTTP addresses of the proxies; empty means the default address
	Credentials
	DefaultHost string // host of the default address; empty means loopback
}

// Begin pauses the proxies until ctx ends, and returns when no transaction runs on any of them.
// broken receives a value whenever a proxy's pause ends.
func (p *Pause) Begin(ctx context.Context) (broken <-chan struct{}, err error) {
	if len(p.Addresses) == 0 {
		p.Addresses = []string{""}
	}
	type paused struct {
		body io.ReadCloser
		err  error
	}
	all := make(chan paused, len(p.Addresses))
	for _, address := range p.Addresses {
		r := Client{Address: address, DefaultHost: p.DefaultHost, Credentials: p.Credentials}
		go func() { // ends with ctx at the latest; the loop below waits for it
			body, err := r.sendRequest(ctx, http.MethodPost, "/pause")
			all <- paused{body, err}
		}()
	}
	over := make(chan struct{}, len(p.Addresses))
	for range p.Addresses {
		one := <-all
		if one.err != nil {
			err = errors.Join(err, one.err)
			continue
		}
		go func() { // ends with ctx
			_, _ = io.Copy(io.Discard, one.body)
			_ = one.body.Close()
			over <- struct{}{}
		}()
	}
	return over, err
}
