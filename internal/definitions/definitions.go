package definitions

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Options configure a Keeper.
type Options struct {
	Board  *topology.Board
	Watch  *lagwatch.Watcher
	Stream *walstream.Stream // must stop when the Keeper's context ends
	// MonitorLogin returns the credentials of the monitoring role, which are used to load a catalog
	// unless a server refuses them. Their TLS options apply to all connections.
	MonitorLogin func() backend.Login
	// OnTemplateStatus is called at each catalog load, and is told whether the database is a
	// template that CREATE DATABASE may copy.
	OnTemplateStatus func(database string, is bool)
	Log              *slog.Logger
}

// Keeper loads and caches the catalogs of all databases. It is safe for concurrent use.
type Keeper struct {
	o       Options
	ctx     context.Context
	running sync.WaitGroup
	peers   ddlNoticeExchange

	catalogLoads, mapLoads loadLimiter

	mu struct {
		sync.Mutex
		databases map[string]*Database
	}
}

// New returns a Keeper whose goroutines run until ctx ends.
func New(ctx context.Context, o Options) *Keeper {
	k := &Keeper{o: o, ctx: ctx, catalogLoads: newLoadLimiter(maxCatalogLoads), mapLoads: newLoadLimiter(maxMapLoads)}
	k.mu.databases = make(map[string]*Database)
	k.running.Add(1)
	go k.refreshLoop() // ends with ctx; Wait waits for the goroutine
	return k
}

// Wait blocks until all of the Keeper's goroutines have stopped, which they do after the context
// ends.
func (k *Keeper) Wait() {
	k.o.Stream.Wait() // wait for the WAL stream first, because it can start new loads
	k.running.Wait()
}

// Database returns the catalog state of the named database, and creates that state on first use.
// The catalog itself is not loaded until a client has logged in to the database.
func (k *Keeper) Database(name string) *Database {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.mu.databases[name]
	if d == nil {
		d = &Database{keeper: k, name: name, firstLogin: make(chan struct{}, 1)}
		d.mu.waiters, d.mu.requested = make(map[Waiter]struct{}), make(map[string]struct{})
		d.mu.due = 1
		d.lastLoad.Store(&LoadResult{})
		d.freshness = k.o.Stream.Tracker().NewDatabase(streamObserver{d})
		k.mu.databases[name] = d
	}
	return d
}

// allDatabases returns the catalog state of every known database.
func (k *Keeper) allDatabases() []*Database {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.mu.databases))
}

// InvalidateDatabase invalidates the catalog of a database that may have been dropped or renamed.
func (k *Keeper) InvalidateDatabase(database string) {
	if d := k.find(database); d != nil {
		d.Invalidate()
	}
}

// find returns the entry of a database, or nil if no client has used its name.
func (k *Keeper) find(database string) *Database {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.databases[database]
}

// RecordDatabaseExists resumes the loads for a name whose database was missing. Its sessions may have
// stayed connected, so no login need follow.
func (k *Keeper) RecordDatabaseExists(database string) {
	d := k.find(database)
	if d == nil || d.LastLoad().Load == 0 {
		return
	}
	d.mu.Lock()
	d.mu.exists = true
	d.mu.due = d.startFullLoadLocked()
	d.mu.Unlock()
	d.startRelationMapLoad()
}

// Waiter is notified whenever a catalog load ends. Its method may be called from any goroutine, and
// must not block.
type Waiter interface{ NotifyLoadDone() }

// LoadResult is a catalog together with the sequence number of the load that produced it.
type LoadResult struct {
	Catalog *route.Catalog
	Load    uint64
}

// Database holds the catalog of one database and the state of its loads. It is safe for concurrent
// use.
type Database struct {
	keeper *Keeper
	name   string

	freshness *freshness.Database

	catalog        atomic.Pointer[route.Catalog]
	lastLoad       atomic.Pointer[LoadResult]
	builtin        atomic.Pointer[route.Catalog] // the built-in functions of the last catalog, which DDL does not change
	native         atomic.Bool
	changes        atomic.Uint64
	unusedTicks    atomic.Int32  // ticks of refreshLoop since the last request; written only under mu
	differingLoads atomic.Uint64 // counts loads whose result differed from the previous load's
	// signaled when a client logs in and so supplies the first credentials with which the catalog
	// can be loaded
	firstLogin chan struct{}

	mu struct {
		sync.Mutex
		logins   logins // client logins with which the catalog can be loaded
		exists   bool   // a client has logged in, and no load has found the database dropped since
		loading  bool
		again    bool      // another load is needed after the current one
		started  uint64    // number of loads started
		due      uint64    // sequence number of the first catalog load that will include all changes so far
		loadedAt time.Time // when the last up-to-date full load ended
		next     time.Time // earliest time at which the next load may start
		waiters  map[Waiter]struct{}
		// sequence number of the latest required full load; catalog data from an earlier load must
		// be reloaded completely
		nextFullLoad uint64
		data         *catalogData        // result of the last successful load
		requested    map[string]struct{} // relations that statements named and that the catalog lacked

		suspended bool // the database is idle, and a load is due
		resumedAt time.Time
		took      time.Duration // how long the last full load used its connection

		streamed walCatalogChanges
		mapper   mapperState
	}
}

// Catalog returns the current catalog. It returns nil before the first load and while the catalog
// is invalid; reads of tables then run on the leader. A call shows that the database is in use.
func (d *Database) Catalog() *route.Catalog {
	if d.unusedTicks.Load() != 0 {
		d.markUsed()
	}
	return d.catalog.Load()
}

// LastLoad returns the result of the last load, which may be out of date.
func (d *Database) LastLoad() *LoadResult { return d.lastLoad.Load() }

// CatalogOrBuiltin returns the current catalog or, while that is invalid, a catalog of only the built-in
// functions. It returns nil before the first load.
func (d *Database) CatalogOrBuiltin() *route.Catalog {
	if c := d.catalog.Load(); c != nil {
		return c
	}
	return d.builtin.Load()
}

// HasNativeFunctions reports whether the database may have C functions that keep state in the server process.
func (d *Database) HasNativeFunctions() bool { return d.native.Load() }

// MarkNativeFunctions records that the database may have C functions that keep state in the server process.
func (d *Database) MarkNativeFunctions() { d.native.Store(true) }

// ChangeCount returns the number of catalog changes that were reported by the WAL stream, by this
// proxy's sessions or by another proxy.
func (d *Database) ChangeCount() uint64 { return d.changes.Load() }

// Generation returns a counter of catalog changes. The counter increases when a session, another
// proxy or the WAL stream reports DDL. It also increases when a reload returns a different catalog,
// before that catalog is published.
func (d *Database) Generation() uint64 { return d.changes.Load() + d.differingLoads.Load() }

// RecordDDL counts a DDL statement without invalidating the catalog, and notifies the other
// proxies.
func (d *Database) RecordDDL() {
	d.changes.Add(1)
	d.keeper.peers.queueDDLNotice(d.name, keepsCatalog)
}

// RecordLogin stores the credentials of a client that a server has accepted, for use in catalog
// loads. If they are the only credentials, it starts loading the catalog and the map from data
// files to tables.
func (d *Database) RecordLogin(login backend.Login) {
	d.markUsed()
	d.mu.Lock()
	first := d.mu.logins.add(login)
	d.mu.exists = true
	d.mu.Unlock()
	if first {
		select {
		case d.firstLogin <- struct{}{}:
		default:
		}
		d.startFullLoad()
		d.startRelationMapLoad()
	}
}

// Invalidate discards the catalog because it may have changed, starts a reload and notifies the other
// proxies. It returns the number of the load that will include the change.
func (d *Database) Invalidate() uint64 {
	d.keeper.peers.queueDDLNotice(d.name, staleCatalog)
	return d.invalidateWithoutBroadcast()
}

// invalidateWithoutBroadcast discards the catalog and starts a reload, without notifying the other proxies.
func (d *Database) invalidateWithoutBroadcast() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.invalidateCatalogLocked()
}

func (d *Database) invalidateCatalogLocked() uint64 {
	d.changes.Add(1)
	d.catalog.Store(nil)
	d.mu.due = d.startFullLoadLocked()
	return d.mu.due
}

// AddWaiter registers w to be notified after each load. It returns the number of the first load that
// includes all changes so far.
func (d *Database) AddWaiter(w Waiter) uint64 {
	d.markUsed()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.waiters[w] = struct{}{}
	return d.mu.due
}

// RemoveWaiter unregisters w, so that it is no longer notified of loads.
func (d *Database) RemoveWaiter(w Waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.mu.waiters, w)
}

// ReloadForUnknownFunction reloads the catalog because a statement called an unknown function, unless the
// catalog is very recent. It returns the sequence number of the load, and whether a load will take
// place.
func (d *Database) ReloadForUnknownFunction() (load uint64, wanted bool) {
	return d.reloadIfOlder(functionReloadAge)
}

// ReloadForUnknownRelation reloads the catalog, unless it is very recent, because a statement named an unknown
// relation. DDL that bypassed this proxy may have created the relation.
func (d *Database) ReloadForUnknownRelation() { d.reloadIfOlder(relationReloadAge) }

// LoadRelations requests that the catalog be extended with the relations that a statement uses but
// that are not loaded yet (class.Unseen). It starts a catalog load if one is needed and none is
// running.
func (d *Database) LoadRelations(class *route.Class) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := len(d.mu.requested)
	for name := range class.UnseenNames() {
		if len(name) <= maxNameBytes && len(d.mu.requested) < maxRequestedNames {
			d.mu.requested[name] = struct{}{}
		}
	}
	if len(d.mu.requested) > before && !d.mu.loading && d.mu.data.lacksAnyRelation(d.mu.requested) {
		d.startLoadLocked()
	}
}

// reloadIfOlder starts a full load if the catalog has at least the given age, or if a load is
// already queued. It returns the sequence number of the load, and whether a load will take place.
func (d *Database) reloadIfOlder(age time.Duration) (load uint64, wanted bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.again || time.Since(d.mu.loadedAt) >= age {
		return d.startFullLoadLocked(), true
	}
	return 0, false
}
