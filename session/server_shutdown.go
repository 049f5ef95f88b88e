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

// drainIdleTime is how long a client has to have been idle to be let go early.
const drainIdleTime = 2 * time.Second

// clientPollInterval is how often it is looked who has left, and who can.
const clientPollInterval = 5 * time.Millisecond

// shutdownState is how far the server's end has come, and what that waits for.
type shutdownState struct {
	listenerStops   []func()        // stop accepting; each waits for its goroutine
	refusingClients atomic.Bool     // nobody is let in any more
	closing         atomic.Bool     // Close has begun
	drainUrgent     atomic.Bool     // and every client has to go at the end of its transaction
	graceExpired    atomic.Bool     // or is cut off
	ctx             context.Context // ends with Close, and with it what runs in the background
	cancelCtx       context.CancelFunc
	background      sync.WaitGroup // what runs in the background
}

func (s *shutdownState) stopAccepting() {
	for _, stop := range s.listenerStops {
		stop()
	}
}

// Refuse lets no new clients in any more, and those go who wait in a pause. The others stay.
func (s *Server) Refuse() {
	s.refusingClients.Store(true)
	s.stopAccepting()
	s.wakePausedSessions()
}

// isStopping reports whether nobody can come back to what he waits for in a pause.
func (s *Server) isStopping() bool { return s.refusingClients.Load() || s.closing.Load() }

// Entered is how many clients there are, without those of the console and those that have not
// proved who they are.
func (s *Server) Entered() int64 { return s.numAuthenticated.Load() }

// Close stops accepting, lets each client go between two transactions, and returns when all
// are gone or grace is over. The caller then closes the pool and the engine, which cuts off
// what is left.
func (s *Server) Close(grace time.Duration) { s.drainClients(grace/2, grace) }

// drainClients is Close; only who is idle has to go before urgent is over.
func (s *Server) drainClients(urgentAfter, grace time.Duration) {
	start := time.Now()
	s.closing.Store(true)
	s.stopAccepting()
	s.postToEachLoop(func(ls *loopState) {
		for x := range ls.sessions {
			if x.dedicatedTask || x.atBarrier { // who waits for nobody's transaction
				x.waker().Wake()
			}
		}
	})
	s.awaitClientsGone(start.Add(urgentAfter), func(ls *loopState) { ls.closeIdleSessions(min(drainIdleTime, urgentAfter/2)) })
	s.drainUrgent.Store(true)
	s.postToEachLoop(func(ls *loopState) { ls.closeIdleSessions(0) })
	s.awaitClientsGone(start.Add(grace), nil)
	s.graceExpired.Store(true)
	s.cancelCtx()
	s.auth.Stop()
	s.catalogs.Wait()
	s.background.Wait()
}

// awaitClientsGone does something on each loop, again and again, until nobody is left or the time
// has come.
func (s *Server) awaitClientsGone(deadline time.Time, onEachPoll func(ls *loopState)) {
	for s.numClients.Load() > 0 && time.Now().Before(deadline) {
		if onEachPoll != nil {
			s.postToEachLoop(onEachPoll)
		}
		time.Sleep(clientPollInterval)
	}
}

// closeIdleSessions ends the sessions of one loop that have been idle for so long.
func (ls *loopState) closeIdleSessions(idle time.Duration) {
	for x := range ls.sessions {
		if !x.isBusy() && x.txnStatus == wire.Idle && ls.loop.Since(x.idleSince) >= idle && !x.mayHandOver() {
			x.close(errProxyShuttingDown)
		}
	}
}

// mustStopForShutdown reports whether the client is to wait no longer for what it has asked for, since the proxy
// ends. In a transaction it may as long as there is time.
func (s *session) mustStopForShutdown() bool {
	return s.srv.drainUrgent.Load() && (s.txnStatus == wire.Idle && !s.optimistic || s.srv.graceExpired.Load())
}
