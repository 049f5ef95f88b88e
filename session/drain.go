package session

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/wire"
)

// The protocol has no way to ask a client to leave. But drivers' pools look whether a connection
// is alive before they use it again, and open another if it is not: unless they have used it a
// moment ago (HikariCP takes half a second for that, pgxpool one). So when the proxy ends, clients
// are let go once they have been idle for longer. Those who never are go at the end of a
// transaction, when half of the time that there is for all is over.

// drainIdle is how long a client has to have been idle to be let go early.
const drainIdle = 2 * time.Second

// clientsLook is how often it is looked who has left, and who can.
const clientsLook = 5 * time.Millisecond

// shutdown is how far the server's end has come, and what that waits for.
type shutdown struct {
	listeners []func()        // stop accepting; each waits for its goroutine
	refusing  atomic.Bool     // nobody is let in any more
	closing   atomic.Bool     // Close has begun
	urgent    atomic.Bool     // and every client has to go at the end of its transaction
	expired   atomic.Bool     // or is cut off
	ctx       context.Context // ends with Close, and with it what runs in the background
	stop      context.CancelFunc
	loads     sync.WaitGroup // what runs in the background
}

func (s *shutdown) stopAccepting() {
	for _, stop := range s.listeners {
		stop()
	}
}

// Refuse lets no new clients in any more, and those go who wait in a pause. The others stay.
func (s *Server) Refuse() {
	s.refusing.Store(true)
	s.stopAccepting()
	s.wakeBarred()
}

// leaving reports whether nobody can come back to what he waits for in a pause.
func (s *Server) leaving() bool { return s.refusing.Load() || s.closing.Load() }

// Entered is how many clients there are, without those of the console and those that have not
// proved who they are.
func (s *Server) Entered() int64 { return s.entered.Load() }

// Close stops accepting, lets each client go between two transactions, and returns when all
// are gone or grace is over. The caller then closes the pool and the engine, which cuts off
// what is left.
func (s *Server) Close(grace time.Duration) { s.drain(grace/2, grace) }

// drain is Close; only who is idle has to go before urgent is over.
func (s *Server) drain(urgent, grace time.Duration) {
	begun := time.Now()
	s.closing.Store(true)
	s.stopAccepting()
	s.onEachLoop(func(h *loopSessions) {
		for x := range h.sessions {
			if x.relaying || x.barred { // who waits for nobody's transaction
				x.waker().Wake()
			}
		}
	})
	s.awaitClients(begun.Add(urgent), func(h *loopSessions) { h.letGo(min(drainIdle, urgent/2)) })
	s.urgent.Store(true)
	s.onEachLoop(func(h *loopSessions) { h.letGo(0) })
	s.awaitClients(begun.Add(grace), nil)
	s.expired.Store(true)
	s.stop()
	s.auth.Stop()
	s.definitions.Wait()
	s.loads.Wait()
}

// awaitClients does something on each loop, again and again, until nobody is left or the time
// has come.
func (s *Server) awaitClients(end time.Time, meanwhile func(h *loopSessions)) {
	for s.count.Load() > 0 && time.Now().Before(end) {
		if meanwhile != nil {
			s.onEachLoop(meanwhile)
		}
		time.Sleep(clientsLook)
	}
}

// letGo ends the sessions of one loop that have been idle for so long.
func (h *loopSessions) letGo(idle time.Duration) {
	for x := range h.sessions {
		if !x.busy() && x.status == wire.Idle && h.loop.Since(x.rested) >= idle && !x.mayHandOver() {
			x.end(errClosed)
		}
	}
}

// quits reports whether the client is to wait no longer for what it has asked for, since the proxy
// ends. In a transaction it may as long as there is time.
func (s *session) quits() bool {
	return s.srv.urgent.Load() && (s.status == wire.Idle && !s.optimistic || s.srv.expired.Load())
}
