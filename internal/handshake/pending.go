package handshake

import (
	"container/list"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// pendingGrace is how long after connecting a client is not dropped to make room for other clients.
const pendingGrace = time.Second

// Pending lists the unauthenticated clients of one event loop whose input the proxy is waiting for. If all loops have more
// than Options.MaxPending, those that have been silent longest are disconnected, so that they cannot lock out clients that
// respond promptly.
type Pending struct {
	Total   *atomic.Int64  // the length of the lists of all loops
	Dropped *atomic.Uint64 // counts the clients that were disconnected
	list    list.List      // of *Handshake, longest silent first
}

// Read reads more input from the client.
func (h *Handshake) Read() error {
	h.startWaiting()
	defer h.stopWaiting()
	if c := h.Client; !c.In.Attached() { // wait for data first, so that a silent client occupies no input buffer
		c.Waiter.Park(wait.At(h.Deadline), reactor.Interest{Conn: c.Net})
	}
	return h.Client.Read()
}

func (h *Handshake) startWaiting() {
	p := h.Pending
	h.waiting = p.list.PushBack(h)
	p.Total.Add(1)
	for range 4 { // drop up to four waiting clients for each new client, so that their number falls to the limit
		x := p.list.Front().Value.(*Handshake)
		if p.Total.Load() <= h.Options().MaxPending || x == h || time.Since(x.ConnectedAt) <= pendingGrace {
			return
		}
		if x.Client.Net.Unread() { // the client has sent data that the proxy has not read yet
			p.list.MoveToBack(x.waiting)
			continue
		}
		p.Dropped.Add(1)
		_, _ = x.Client.Net.TryWrite((&wire.Error{Severity: "FATAL", Code: sqlstate.TooManyConnections, Message: "sorry, too many clients already"}).Append(nil))
		x.stopWaiting()
		_ = x.Client.Net.Close()
	}
}

func (h *Handshake) stopWaiting() {
	if h.waiting != nil {
		h.Pending.list.Remove(h.waiting)
		h.waiting = nil
		h.Pending.Total.Add(-1)
	}
}
