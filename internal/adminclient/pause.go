package adminclient

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/lsnproxy/lsnproxy/admin"
)

// Pause pauses one or more proxies. Each proxy stays paused only while its HTTP request is open, so
// all proxies resume if this process dies.
type Pause struct {
	Addresses []string // HTTP addresses of the proxies; empty means the default address
	Credentials
	DefaultHost string // host of the default address; empty means loopback

	// Writes pauses only writes, on all proxies of the clusters that Addresses belong to. The result
	// on each proxy is then printed to Report.
	Writes bool
	Report io.Writer
}

// Begin pauses the proxies until ctx ends, and returns when no transaction runs on any of them. The
// returned channel receives a value whenever a proxy's pause ends.
func (p *Pause) Begin(ctx context.Context) (broken <-chan struct{}, err error) {
	if len(p.Addresses) == 0 {
		p.Addresses = []string{""}
	}
	path := "/pause"
	if p.Writes {
		path = "/write-pause"
	}
	type paused struct {
		body io.ReadCloser
		err  error
	}
	all := make(chan paused, len(p.Addresses))
	for _, address := range p.Addresses {
		r := Client{Address: address, DefaultHost: p.DefaultHost, Credentials: p.Credentials}
		go func() { // ends with ctx at the latest; the loop below waits for it
			body, err := r.sendRequest(ctx, http.MethodPost, path, nil)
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
		if p.Writes {
			var outcomes []admin.Outcome
			err = errors.Join(err, json.NewDecoder(one.body).Decode(&outcomes))
			_ = printOutcomes(p.Report, outcomes) // the pause works without its report
		}
		go func() { // ends with ctx
			_, _ = io.Copy(io.Discard, one.body)
			_ = one.body.Close()
			over <- struct{}{}
		}()
	}
	return over, err
}
