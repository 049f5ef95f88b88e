package failover

import "github.com/lsnproxy/lsnproxy/internal/servers"

// Login holds the credentials and TLS settings for connections to the nodes.
type Login struct {
	User, Password string
	TLS            *servers.TLS // nil disables TLS
}

// SetLogin replaces the credentials and TLS settings from Options for all later connections.
func (r *Runner) SetLogin(l Login) { r.login.Store(&l) }
