package cancel

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/wait"
)

// AwaitSent waits until the server has received all cancel requests for c. It reports whether the event loop has closed instead.
func AwaitSent(w *wait.Waiter, c *backend.Conn) (closed bool) {
	return c.Cancels > 0 && !w.Until(wait.Forever, func() bool { return c.Cancels == 0 })
}
