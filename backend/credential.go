package backend

import "github.com/lsnproxy/lsnproxy/internal/auth"

// Irreplaceable reports whether the connection is the home of a session that may be unable to
// open another one. A server that asks for the password in clear text usually passes it to an
// external service, and the tokens of such services (IAM, Entra) expire within minutes.
func (c *Conn) Irreplaceable() bool { return c.Demanded == auth.Password && c.Home() != nil }
