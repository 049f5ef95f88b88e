package session

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// The protocol has no way to ask a client to disconnect. However, client-side pools check a
// connection before they reuse it and replace it if it is closed, unless they used it very recently
// (within half a second for HikariCP, one second for pgxpool). So at shutdown the proxy first
// disconnects clients that have been idle for longer than that. After half of the grace period, it
// disconnects the remaining clients at the end of their transactions.

// drainIdleTime is how long a client must have been idle to be disconnected in the first phase of a
// shutdown.
const drainIdleTime = 2 * time.Second

// clientPollInterval is the interval at which a shutdown or take-over checks the remaining clients.
const clientPollInterval = 5 * time.Millisecond

// shutdownState tracks the progress of the server's shutdown and the goroutines that it waits for.
type shutdownState struct {
	listenerStops   []func()        // one function per listener, which stops accepting and closes it
	refusingClients atomic.Bool     // true once the server has stopped accepting clients (Server.Refuse)
	closing         atomic.Bool     // true once Server.Close has been called
	drainUrgent     atomic.Bool     // second phase of shutdown: every client is disconnected at the end of its transaction
	graceExpired    atomic.Bool     // the grace period is over; open transactions are no longer served
	ctx             context.Context // cancelled by Close, which stops the background goroutines
	cancelCtx       context.CancelFunc
	background      sync.WaitGroup // the background goroutines
}

func (s *shutdownState) stopAccepting() {
	for _, stop := range s.listenerStops {
		stop()
	}
}

// Refuse stops accepting clients and disconnects those that are waiting for a pause to end. Other
// clients stay connected.
func (s *Server) Refuse() {
	s.refusingClients.Store(true)
	s.stopAccepting()
	s.wakePausedSessions()
}

// isStopping reports whether the server has stopped accepting clients or is shutting down. Sessions
// then no longer wait for a pause to end.
func (s *Server) isStopping() bool { return s.refusingClients.Load() || s.closing.Load() }

// Entered returns the number of authenticated clients, excluding console clients.
func (s *Server) Entered() int64 { return s.numAuthenticated.Load() }

// Close stops accepting clients and disconnects each client between transactions. It returns when
// all clients are gone or the grace period has elapsed. The caller then closes the pool and the
// engine, which drops any remaining connections.
func (s *Server) Close(grace time.Duration) { s.drainClients(grace/2, grace) }

// drainClients implements Close. Until urgentAfter has elapsed, it disconnects only clients that
// have been idle for a while.
func (s *Server) drainClients(urgentAfter, grace time.Duration) {
	start := time.Now()
	s.closing.Store(true)
	s.stopAccepting()
	s.postToEachLoop(func(ls *loopState) {
		for x := range ls.sessions {
			if x.dedicatedTask || x.atBarrier { // replication, console and paused sessions notice the shutdown only when woken
				x.waiter.Wake()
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
	s.standbyChecker.Wait()
	s.background.Wait()
}

// awaitClientsGone polls until no client is left or the deadline passes. If onEachPoll is not nil,
// each poll runs it on every loop.
func (s *Server) awaitClientsGone(deadline time.Time, onEachPoll func(ls *loopState)) {
	for s.numClients.Load() > 0 && time.Now().Before(deadline) {
		if onEachPoll != nil {
			s.postToEachLoop(onEachPoll)
		}
		time.Sleep(clientPollInterval)
	}
}

// closeIdleSessions closes the loop's sessions that have been idle outside a transaction for at
// least the given duration, unless they can be handed over to a new process.
func (ls *loopState) closeIdleSessions(idle time.Duration) {
	for x := range ls.sessions {
		if !x.isBusy() && !x.txn.IsOpen() && ls.loop.Since(x.idleSince) >= idle && !x.mayHandOver() {
			x.close(errProxyShuttingDown)
		}
	}
}

// mustStopForShutdown reports whether a waiting request must fail because the proxy is shutting
// down. A request inside a transaction may keep waiting until the grace period ends.
func (s *session) mustStopForShutdown() bool {
	return s.srv.drainUrgent.Load() && (!s.txn.IsOpen() || s.srv.graceExpired.Load())
}
