package session

import (
	"maps"
	"time"

	"github.com/lsnproxy/lsnproxy/route"
)

// Clients that cannot be handed over remain in the old process of a take-over, possibly for a long
// time. The old process disconnects them when they are idle, and the new process counts them toward
// its client limits.

// CloseIdleClients disconnects the clients that cannot be handed over to the new process and have
// been idle outside a transaction for at least the given duration. It skips pinned sessions, which
// may be waiting for a notification or holding an advisory lock.
func (s *Server) CloseIdleClients(idle time.Duration) {
	s.sumOverLoops(func(ls *loopState) int {
		for x := range ls.sessions {
			if x.noHandOver && !x.isBusy() && !x.txn.IsOpen() && x.held.Conn == nil && x.held.Pins == route.PinNone && ls.loop.Since(x.idleSince) >= idle {
				x.close(errProxyShuttingDown)
			}
		}
		return 0
	})
}

// CloseConsoles disconnects the clients of the admin console.
func (s *Server) CloseConsoles() {
	s.sumOverLoops(func(ls *loopState) int {
		for x := range ls.sessions {
			if x.dedicatedTask && !x.authenticated {
				x.terminate()
			}
		}
		return 0
	})
}

// ClientCounts holds the numbers of clients that count toward the client limits. Its JSON form is
// part of the take-over protocol.
type ClientCounts struct {
	Total      int            `json:"total"`
	ByDatabase map[string]int `json:"databases,omitempty"`
	ByUser     map[string]int `json:"users,omitempty"`
}

// RemainingClients counts the clients that cannot be handed over now, including those that remain
// in the process that this one took over from.
func (s *Server) RemainingClients() ClientCounts {
	older := s.oldProcessClientCounts()
	c := ClientCounts{Total: older.Total, ByDatabase: make(map[string]int), ByUser: make(map[string]int)}
	maps.Copy(c.ByDatabase, older.ByDatabase)
	maps.Copy(c.ByUser, older.ByUser)
	c.Total += s.sumOverLoops(func(ls *loopState) (n int) {
		for x := range ls.sessions {
			if x.authenticated && x.pid != 0 && x.mustStayInOldProcess() {
				database, user := clientLimitKeys(x)
				c.ByDatabase[database.name]++
				c.ByUser[user.name]++
				n++
			}
		}
		return n
	})
	return c
}

// RemainingClientsChanged returns a channel that receives a value when the counts from
// [Server.RemainingClients] may have decreased. Call it only after [Server.HandOver].
func (s *Server) RemainingClientsChanged() <-chan struct{} { return s.remainingChanged }

// notifyRemainingClientsChanged signals, during a take-over, that the number of clients that remain in
// this process may have changed. It does not block.
func (s *Server) notifyRemainingClientsChanged() {
	if s.successor.Load() != nil {
		select {
		case s.remainingChanged <- struct{}{}:
		default:
		}
	}
}

// mustStayInOldProcess reports whether the session will stay in the old process of a take-over even
// after its transaction ends. Other sessions are about to be handed over, and must not be counted
// by both processes.
func (s *session) mustStayInOldProcess() bool {
	return s.noHandOver || s.dedicatedTask || s.held.Pins != route.PinNone || s.client.TLS() != nil
}

// SetRemainingClients records how many clients remain in the old process. They count toward the
// client limits of this process. The caller must not modify the maps in c afterwards.
func (a *Arrivals) SetRemainingClients(c ClientCounts) {
	a.srv.predecessorClients.Store(&c)
	a.srv.notifyRemainingClientsChanged()
}

// oldProcessClientCounts returns the client counts that the old process of a take-over last reported.
func (s *Server) oldProcessClientCounts() ClientCounts {
	if c := s.predecessorClients.Load(); c != nil {
		return *c
	}
	return ClientCounts{}
}

// isTakeOverInProgress reports whether an older or a newer process of a take-over may also be serving
// clients.
func (s *Server) isTakeOverInProgress() bool {
	return s.predecessorActive.Load() || s.successor.Load() != nil
}
