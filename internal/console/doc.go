// Package console speaks the protocol with the clients of the admin console, which have no server connection. Their queries
// are passed, outside the event loop, to Console.Run, which returns rows of text. In the proxy, package admin supplies that
// function, and also serves the same tables at GET /show/NAME.
package console
