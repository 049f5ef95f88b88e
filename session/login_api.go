package session

import (
	"context"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/handshake"
	"github.com/lsnproxy/lsnproxy/internal/login"
)

// Auth holds the options for authenticating clients. The zero value chooses a method for each
// client automatically.
type Auth = login.Options

// Role is what a server reports about a role: whether it exists and may log in, and which kind of
// password hash it has.
type Role = login.Role

// Inquire looks up the role with the given user name on the server at address, as the proxy does
// when a client logs in. It connects with the credentials in the monitor argument. The lookup
// argument is the value of Auth.Lookup.
func Inquire(ctx context.Context, address string, monitor backend.Login, lookup, user string) (role Role, err error) {
	return login.LookUpRole(ctx, address, monitor, lookup, user)
}

// Memberships returns the given user and all roles that the user is a member of, according to the
// server at address. It connects with the credentials in the monitor argument.
func Memberships(ctx context.Context, address string, monitor backend.Login, user string) ([]string, error) {
	return login.LookUpMemberships(ctx, address, monitor, user)
}

// TLS configures the encryption of client connections. The zero value disables TLS.
type TLS = handshake.TLS
