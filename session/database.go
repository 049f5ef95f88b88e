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
	statements statements
	custom     customReads
	users      map[string]*user // under the lock of Server.mu

	entered time.Time    // first
	early   atomic.Int64 // batches that have come before its first catalog
}

// user is what the sessions of one user of a database share.
type user struct {
	currval atomic.Bool // they ask for what nextval has left in the session
}

// enter returns what is shared by the sessions of a database, and by those of the user whom a server
// has let in there.
func (s *Server) enter(login backend.Login) (*database, *user) {
	name := login.OnServers()
	s.mu.Lock()
	d := s.mu.databases[name]
	if d == nil {
		d = &database{Database: s.definitions.Database(name), users: make(map[string]*user), entered: time.Now()}
		s.mu.databases[name] = d
	}
	u := d.users[login.User]
	if u == nil {
		u = &user{}
		d.users[login.User] = u
	}
	s.mu.Unlock()
	d.Enter(login)
	return d, u
}

// Without a catalog each statement is followed by questions that cost the leader twenty times as
// much as a short one does. Many of those would keep the catalog from coming. So where clients
// rush in, as after a restart, they wait a moment for the first one.
const (
	rush       = 16                     // batches that go ahead
	firstLoads = 500 * time.Millisecond // from the first login on; then all do
)

// awaitCatalog is for a client that has spoken while there is no catalog. It waits for one in a
// rush, and if there is no leader either: without both nothing could be served, not even reads.
func (s *session) awaitCatalog() {
	if s.in.Len() == 0 { // from here on there is something to cancel
		if s.fill() != nil {
			return // gather finds it again, and cleans up
		}
		s.cancelled = false
	}
	d := s.db
	if d.Known().Load == 0 && s.conn == nil && d.early.Add(1) > rush {
		s.awaitFirstCatalog(d.entered.Add(firstLoads))
	}
	s.awaitView(needLeader, func(v *topology.View) bool {
		return d.Catalog() != nil || v.Leader != topology.NoLeader
	}, time.Now().Add(s.srv.options().LeaderWait))
}

func (s *session) awaitFirstCatalog(deadline time.Time) {
	w := rouser(s.waker())
	s.db.Await(w)
	defer s.db.Forget(w)
	for s.db.Known().Load == 0 && !s.cancelled && s.task.Wait(deadline) == reactor.Woken {
	}
}

// rouser is a task as a definitions.Waiter.
type rouser reactor.Waker

func (r rouser) Rouse() { reactor.Waker(r).Wake() }

// pause waits, but not longer than the server is open.
func (s *Server) pause(d time.Duration) {
	select {
	case <-s.ctx.Done():
	case <-time.After(d):
	}
}
