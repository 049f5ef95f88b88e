//go:build linux

package reactor

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/virtualnet"
)

// virtualPoller is the poller of tests with a virtual clock. It never blocks in the kernel.
type virtualPoller struct {
	*epoll
	network virtualnet.Network
}

func (p virtualPoller) wait(until int64, _ bool) (events []event, woken bool, err error) {
	if until != noWait {
		var deadline time.Time
		if until != noLimit {
			deadline = epoch.Add(time.Duration(until))
		}
		p.flushWrites()
		p.network.AwaitInput(p.fd, deadline)
	}
	defer p.network.Notify() // the wait may send queued writes
	return p.epoll.wait(noWait, false)
}

func (p virtualPoller) wake() {
	p.epoll.wake()
	p.network.Notify()
}
