package adminclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"text/tabwriter"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// RunControl sends a command of admin.Operator and prints its result on each proxy. It fails if a
// running proxy did not apply the command.
func (r *Client) RunControl(to io.Writer, method, path string) error {
	var outcomes []admin.Outcome
	if err := r.Call(method, path, &outcomes); err != nil {
		return err
	}
	if err := printOutcomes(to, outcomes); err != nil {
		return err
	}
	return admin.CheckOutcomes(outcomes)
}

func printOutcomes(to io.Writer, outcomes []admin.Outcome) error {
	escapeStrings(reflect.ValueOf(outcomes))
	w := tabwriter.NewWriter(to, 0, 8, 2, ' ', 0)
	for _, o := range outcomes {
		if o.Detail != "" {
			o.Result += ": " + o.Detail
		}
		fmt.Fprintf(w, "%s\t%s\n", o.Proxy, o.Result)
	}
	return w.Flush()
}

// PauseWritesUntilResumed starts a write pause that outlasts this process. A proxy lifts the pause
// again if writes are still running after wait.
func (p *Pause) PauseWritesUntilResumed(to io.Writer, wait time.Duration) error {
	addresses := p.Addresses
	if len(addresses) == 0 {
		addresses = []string{""}
	}
	for _, address := range addresses {
		r := Client{Address: address, Timeout: wait, DefaultHost: p.DefaultHost, Credentials: p.Credentials}
		err := r.RunControl(to, http.MethodPut, "/write-pause")
		if errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("the pause was not complete after %v and was given up; the proxies' logs list the clients that blocked it", wait)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
