package adminclient

import (
	"net/http"
	"net/url"

	"github.com/lsnproxy/lsnproxy/admin"
)

// SetDead declares a server dead or withdraws the declaration, and returns the proxy's description
// of the effect.
func (r *Client) SetDead(change admin.DeadServerChange) (string, error) {
	method, path := http.MethodPut, "/dead-servers/"+url.PathEscape(change.Address)
	if change.Revive {
		method = http.MethodDelete
	} else if change.AcceptDataLoss {
		path += "?accept_data_loss=true"
	}
	var result admin.DeadServerResult
	err := r.Call(method, path, &result)
	return result.Effect, err
}
