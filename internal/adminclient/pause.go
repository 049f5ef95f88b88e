package adminclient

import (
	"context"
	"errors"
	"io"
	"net/http"
)

// Pause is a pause of the proxies that stand before the servers. Each lasts as long as its
// request, so that all go on whatever becomes of this process.
type Pause struct {
	Addresses []string // of their HTTP ports; none: the usual one
	Credentials
	DefaultHost string // host of the default address; empty means loopback
}

// Begin returns when nothing runs any more on any proxy. broken is closed if a pause ends before
// ctx.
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
		go func() { // ends with ctx at the latest; waited for here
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
