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

// Adopt makes a server that someone else has promoted the leader, and returns the proxy's description
// of the effect.
func (r *Client) Adopt(address string, acceptDataLoss bool) (string, error) {
	path := "/leader/" + url.PathEscape(address)
	if acceptDataLoss {
		path += "?accept_data_loss=true"
	}
	var result admin.DeadServerResult
	err := r.Call(http.MethodPut, path, &result)
	return result.Effect, err
}

// SwitchoverPath returns the path of a switchover request. An empty target means the best follower.
func SwitchoverPath(to string, acceptSlotLoss bool) string {
	path := "/switchover?to=" + url.QueryEscape(to)
	if acceptSlotLoss {
		path += "&accept_slot_loss=true"
	}
	return path
}
