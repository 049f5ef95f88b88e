package adminclient

import (
	"net/http"
	"net/url"
	"strings"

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
	return r.callForEffect(method, path)
}

// Adopt makes a server that someone else has promoted the leader, and returns the proxy's description
// of the effect.
func (r *Client) Adopt(address string, acceptDataLoss bool) (string, error) {
	path := "/leader/" + url.PathEscape(address)
	if acceptDataLoss {
		path += "?accept_data_loss=true"
	}
	return r.callForEffect(http.MethodPut, path)
}

// callForEffect returns the description of a command's effect, as one line.
func (r *Client) callForEffect(method, path string) (string, error) {
	var result admin.DeadServerResult
	err := r.callVerbatim(method, path, &result)
	return escapeControls(strings.ReplaceAll(result.Effect, "\n", " ")), err
}

// SwitchoverPath returns the path of a switchover request. An empty target means the best follower.
func SwitchoverPath(to string, acceptSlotLoss bool) string {
	path := "/switchover?to=" + url.QueryEscape(to)
	if acceptSlotLoss {
		path += "&accept_slot_loss=true"
	}
	return path
}
