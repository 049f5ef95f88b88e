package session

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// database is the state that the sessions of one database share across event loops.
type database struct {
	*definitions.Database
	statements  *prepared.Registry
	customReads clientsettings.CustomReads
	snapshots   exportedSnapshots
	users       map[string]*userState // guarded by Server.mu

	firstLoginAt         time.Time    // when the first client logged in to the database
	batchesBeforeCatalog atomic.Int64 // batches received before the first catalog was loaded
	possibleConflictAt   atomic.Int64 // the topology.Instant of the last txn.PossibleConflict, or 0
}

// userState is the state that the sessions of one role in a database share.
type userState struct {
	usesCurrval atomic.Bool  // a session of this role has called currval or lastval
	alteredAt   atomic.Int64 // the topology.Instant at which a login last found that the role or its settings had changed
}

// getOrCreateDatabaseState returns the shared state of the login's database and role, creating it if necessary,
// and records the login. A server must have accepted the login.
func (s *Server) getOrCreateDatabaseState(login backend.Login) (*database, *userState) {
	name := login.OnServers()
	s.mu.Lock()
	d := s.mu.databases[name]
	if d == nil {
		d = &database{Database: s.catalogs.Database(name), users: make(map[string]*userState), firstLoginAt: time.Now()}
		d.statements = prepared.NewRegistry(&s.storedBytes)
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

// Until the proxy has loaded a database's catalog, it follows each statement with internal queries
// that cost the leader twenty times as much as a short statement. Many such queries would delay the
// catalog load. So when many clients arrive at once, as after a restart, their requests wait
// briefly for the first load.
const (
	pausedCatalogTimeout    = 10 * time.Second // how long a request waits for the catalog to load while writes are paused
	maxBatchesBeforeCatalog = 16               // once more batches than this have arrived, further ones wait for the first catalog load
	// how long after the first login to a database requests may still wait for its catalog to load
	firstCatalogTimeout = 500 * time.Millisecond
)

// awaitCatalog delays a request that arrives while the database's catalog is not loaded. It may
// wait briefly for the first load, or the first after the database was idle. It also waits while
// there is no leader, because without a catalog or a leader not even reads can be served.
func (s *session) awaitCatalog() {
	if s.front.In.Len() == 0 { // read the request first, so that it can be cancelled
		if s.front.Read() != nil {
			return // Read will get the same error and clean up
		}
		s.waiter.Cancelled = false
	}
	d, timeout := s.db, cmp.Or(time.Duration(s.srv.catalogWait.Load()), firstCatalogTimeout)
	if d.LastLoad().Load == 0 && s.held.Conn == nil && s.shouldAwaitFirstCatalog() {
		s.awaitCatalogLoad(wait.At(d.firstLoginAt.Add(timeout)), func() bool { return d.LastLoad().Load != 0 })
	}
	if until := wait.At(d.ResumedAt().Add(timeout)); s.held.Conn == nil && !wait.HasPassed(until) && s.shouldAwaitFirstCatalog() {
		s.awaitCatalogLoad(until, func() bool { return d.Catalog() != nil })
	}
	// Without a catalog a read counts as a write, and would wait until the write pause ends.
	if s.srv.WritesPaused() && s.held.Conn == nil {
		s.awaitCatalogLoad(wait.After(pausedCatalogTimeout), func() bool { return d.Catalog() != nil })
	}
	s.waiter.ForView(wait.LeaderSample, func(v *topology.View) bool {
		return d.Catalog() != nil || v.Leader != topology.NoLeader
	}, wait.After(s.srv.options().LeaderWait))
}

// awaitCatalogLoad waits until the done function returns true, the deadline passes, or the client
// cancels. It calls done again after each catalog load.
func (s *session) awaitCatalogLoad(deadline topology.Instant, done func() bool) {
	w := catalogWaiter(s.waiter.Waker())
	s.db.AddWaiter(w)
	defer s.db.RemoveWaiter(w)
	s.waiter.Until(deadline, func() bool { return done() || s.waiter.Cancelled })
}

// catalogWaiter adapts a task's waker to definitions.Waiter.
type catalogWaiter reactor.Waker

func (r catalogWaiter) NotifyLoadDone() { reactor.Waker(r).Wake() }

// sleep waits for d, or until the server closes.
func (s *Server) sleep(d time.Duration) {
	select {
	case <-s.ctx.Done():
	case <-time.After(d):
	}
}

// shouldAwaitFirstCatalog counts a batch that arrives before the database's catalog is first
// loaded, and reports whether the batch should wait for the load. It should if many batches have
// arrived, or if the catalog would let a read run on a follower.
func (s *session) shouldAwaitFirstCatalog() bool {
	if s.db.batchesBeforeCatalog.Add(1) > maxBatchesBeforeCatalog {
		return true
	}
	return s.policy.Current.Level != placement.LevelLeader && !s.policy.Current.Advise && slices.ContainsFunc(s.srv.board.View().Nodes, func(n topology.Node) bool {
		return n.Role == topology.RoleFollower && n.State == topology.Usable
	})
}
