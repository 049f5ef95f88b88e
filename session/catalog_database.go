package session

import (
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// database is what the sessions of one database share.
type database struct {
	*definitions.Database
	statements  statementRegistry
	customReads customSettingReads
	users       map[string]*userState // under the lock of Server.mu

	firstLoginAt         time.Time    // first
	batchesBeforeCatalog atomic.Int64 // batches that have come before its first catalog
}

// userState is what the sessions of one user of a database share.
type userState struct {
	usesCurrval atomic.Bool // they ask for what nextval has left in the session
}

// openDatabase returns what is shared by the sessions of a database, and by those of the user whom a server
// has let in there.
func (s *Server) openDatabase(login backend.Login) (*database, *userState) {
	name := login.OnServers()
	s.mu.Lock()
	d := s.mu.databases[name]
	if d == nil {
		d = &database{Database: s.catalogs.Database(name), users: make(map[string]*userState), firstLoginAt: time.Now()}
		s.mu.databases[name] = d
	}
	u := d.users[login.User]
	if u == nil {
		u = &userState{}
		d.users[login.User] = u
	}
	s.mu.Unlock()
	d.RecordLogin(login)
	return d, u
}

// Without a catalog each statement is followed by questions that cost the leader twenty times as
// much as a short one does. Many of those would keep the catalog from coming. So where clients
// rush in, as after a restart, they wait a moment for the first one.
const (
	maxBatchesBeforeCatalog = 16                     // batches that go ahead
	firstCatalogTimeout     = 500 * time.Millisecond // from the first login on; then all do
)

// awaitCatalog is for a client that has spoken while there is no catalog. It waits for one in a
// rush, and if there is no leader either: without both nothing could be served, not even reads.
func (s *session) awaitCatalog() {
	if s.clientIn.Len() == 0 { // from here on there is something to cancel
		if s.readClient() != nil {
			return // gather finds it again, and cleans up
		}
		s.cancelled = false
	}
	d := s.db
	if d.LastLoad().Load == 0 && s.serverConn == nil && d.batchesBeforeCatalog.Add(1) > maxBatchesBeforeCatalog {
		s.awaitFirstCatalog(d.firstLoginAt.Add(firstCatalogTimeout))
	}
	s.awaitView(leaderSampleNeed, func(v *topology.View) bool {
		return d.Catalog() != nil || v.Leader != topology.NoLeader
	}, time.Now().Add(s.srv.options().LeaderWait))
}

func (s *session) awaitFirstCatalog(deadline time.Time) {
	w := catalogWaiter(s.waker())
	s.db.AddWaiter(w)
	defer s.db.RemoveWaiter(w)
	for s.db.LastLoad().Load == 0 && !s.cancelled && s.task.Wait(deadline) == reactor.Woken {
	}
}

// catalogWaiter is a task as a definitions.Waiter.
type catalogWaiter reactor.Waker

func (r catalogWaiter) NotifyLoadDone() { reactor.Waker(r).Wake() }

// sleep waits, but not longer than the server is open.
func (s *Server) sleep(d time.Duration) {
	select {
	case <-s.ctx.Done():
	case <-time.After(d):
	}
}
