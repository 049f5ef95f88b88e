package pool

import (
	"runtime"
	"weak"

	"github.com/lsnproxy/lsnproxy/backend"
)

// backendKey identifies a server process.
type backendKey struct {
	server backend.Identity
	pid    uint32
}

// registerBackend remembers the server process of a new connection, until c is garbage collected.
func (p *Pool) registerBackend(c *backend.Conn, server backend.Identity) {
	key, pointer := backendKey{server, c.PID()}, weak.Make(c)
	p.backends.Store(key, pointer)
	runtime.AddCleanup(c, func(key backendKey) { p.backends.CompareAndDelete(key, pointer) }, key)
}

// OwnsBackend reports whether the pool has opened a connection to this server process, and has not
// closed it.
func (p *Pool) OwnsBackend(server backend.Identity, pid uint32) bool {
	pointer, ok := p.backends.Load(backendKey{server, pid})
	if !ok {
		return false
	}
	c := pointer.(weak.Pointer[backend.Conn]).Value()
	return c != nil && !c.Closed()
}
