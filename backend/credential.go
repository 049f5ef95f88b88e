package backend

import "github.com/lsnproxy/lsnproxy/internal/auth"

// Irreplaceable reports whether c is the preferred connection of a session whose password may have
// expired, so that c could not be reopened. The proxy assumes this if the server asked for a
// cleartext password. Such a server usually passes the password to an external service (IAM,
// Entra), whose tokens expire within minutes.
func (c *Conn) Irreplaceable() bool { return c.Demanded == auth.Password && c.Home() != nil }
