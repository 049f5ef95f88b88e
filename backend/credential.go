package backend

import "github.com/lsnproxy/lsnproxy/internal/auth"

// Irreplaceable reports whether this is the preferred connection of a session that may be unable to
// open another one. A server that asks for a cleartext password usually passes it to an external
// service, and the tokens of such services (IAM, Entra) expire within minutes.
func (c *Conn) Irreplaceable() bool { return c.Demanded == auth.Password && c.Home() != nil }
