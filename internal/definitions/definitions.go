// Package definitions keeps, for each database, what its functions and relations do to a statement
// that names them: a route.Catalog.
//
// It is loaded in the background, from a follower if one is ready: at the first login, after each catalog change
// in the WAL stream (stream.go), and after DDL through this proxy or another of its cluster (peers.go). Without
// the stream it is also loaded every half minute, for other changes. Until it is there nothing is provably a read. While
// definitions keep changing there is one load at a time, and after each the servers are left alone
// for longer than it took. What could be read only by waiting for a lock is taken to do anything.
//
// In a database with many relations it has the names of the ordinary tables, which is enough to read
// them. Beyond that it has the relations that statements have named, and all that these lead to
// (part.go). One that was never named is looked up behind the statement that names it.
//
// The package also loads each database's map for package freshness (relation_map.go), with the same logins.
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

// Options say whom to ask.
type Options struct {
	Board    *topology.Board
	Watch    *lagwatch.Watcher
	Stream   *walstream.Stream              // must end with the Keeper's context
	Monitor  func() backend.Login           // asks where no client's login will do; says how all connections are encrypted
	Template func(database string, is bool) // is told whether a database is a template, which others may want to copy
	Log      *slog.Logger
}

// Keeper keeps the definitions of all databases.
type Keeper struct {
	o       Options
	ctx     context.Context
	running sync.WaitGroup
	peers   peers

	mapLoads chan struct{} // one element for each map that is being loaded

	mu struct {
		sync.Mutex
		databases map[string]*Database
	}
}

// New makes a Keeper that works until ctx ends.
func New(ctx context.Context, o Options) *Keeper {
	k := &Keeper{o: o, ctx: ctx, mapLoads: make(chan struct{}, maxMapLoads)}
	k.mu.databases = make(map[string]*Database)
	k.running.Add(1)
	go k.refreshLoop() // ends with ctx; Wait waits for it
	return k
}

// Wait returns when nothing runs any more, after ctx has ended.
func (k *Keeper) Wait() {
	k.o.Stream.Wait() // it starts loads
	k.running.Wait()
}

// Database returns the definitions of the named database. They are looked up once somebody has
// entered it.
func (k *Keeper) Database(name string) *Database {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.mu.databases[name]
	if d == nil {
		d = &Database{keeper: k, name: name, firstLogin: make(chan struct{}, 1)}
		d.mu.waiters, d.mu.requested = make(map[Waiter]struct{}), make(map[string]struct{})
		d.mu.due = 1
		d.lastLoad.Store(&Knowledge{})
		d.freshness = k.o.Stream.Tracker().NewDatabase(streamObserver{d})
		k.mu.databases[name] = d
	}
	return d
}

// allDatabases returns every database.
func (k *Keeper) allDatabases() []*Database {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.mu.databases))
}

// Changed says that a database may have been dropped, or renamed.
func (k *Keeper) Changed(database string) {
	k.mu.Lock()
	d := k.mu.databases[database]
	k.mu.Unlock()
	if d != nil {
		d.Stale()
	}
}

// Waiter is roused when a load is over. Rouse may be called by any goroutine, and must not wait.
type Waiter interface{ Rouse() }

// Knowledge is a catalog, and the number of the load that it came from.
type Knowledge struct {
	Catalog *route.Catalog
	Load    uint64
}

// Database is the definitions of one database.
type Database struct {
	keeper *Keeper
	name   string

	freshness *freshness.Database

	catalog        atomic.Pointer[route.Catalog]
	lastLoad       atomic.Pointer[Knowledge]
	builtin        atomic.Pointer[route.Catalog] // what the last catalog told of PostgreSQL's own functions, which no definition changes
	native         atomic.Bool
	changes        atomic.Uint64
	differingLoads atomic.Uint64 // loads whose result differed from the previous one
	firstLogin     chan struct{} // somebody has logged in when there was no login to load the catalog with

	mu struct {
		sync.Mutex
		logins       logins // to load the catalog with
		exists       bool   // somebody has logged in, and it is not known to have been dropped since
		loading      bool
		again        bool      // another load is wanted behind the present one
		started      uint64    // loads
		due          uint64    // the load that tells of all changes so far
		loadedAt     time.Time // when it was last known that there is nothing newer
		next         time.Time // not sooner
		waiters      map[Waiter]struct{}
		nextFullLoad uint64              // the load that has to ask for everything anew
		data         *catalogData        // what the last load has told
		requested    map[string]struct{} // relations that statements name and the catalog did not know

		streamed streamedChanges
		mapper   mapperState
	}
}

// Catalog returns what is known of all functions and relations. It is nil while that is not known:
// then nothing is provably a read.
func (d *Database) Catalog() *route.Catalog { return d.catalog.Load() }

// Known returns what the last load told, though definitions may have changed since.
func (d *Database) Known() *Knowledge { return d.lastLoad.Load() }

// Names is what is known of names at the moment.
func (d *Database) Names() *route.Catalog {
	if c := d.catalog.Load(); c != nil {
		return c
	}
	return d.builtin.Load()
}

// Native reports whether there may be functions in C that keep anything in the server's process.
func (d *Database) Native() bool { return d.native.Load() }

// NoteNative notes that there may be.
func (d *Database) NoteNative() { d.native.Store(true) }

// Changes counts changes of definitions that the WAL stream has shown, or that went through this proxy or another
// of its cluster.
func (d *Database) Changes() uint64 { return d.changes.Load() }

// Generation increases whenever DDL is reported, by a session, another proxy or the WAL stream, and whenever a load
// finds that the catalog differs from the previous one. It increases before such a catalog is published.
func (d *Database) Generation() uint64 { return d.changes.Load() + d.differingLoads.Load() }

// NoteChange counts one that leaves the catalog as it is, for now or for good.
func (d *Database) NoteChange() {
	d.changes.Add(1)
	d.keeper.peers.announce(d.name, keepsCatalog)
}

// Enter notes that a client was let in with a login, and starts loading the catalog if there was none.
func (d *Database) Enter(login backend.Login) {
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
		d.loadMap()
	}
}

// Stale says that the catalog may have changed: until it is loaded anew nothing
// is provably a read. It returns the number of the load that will tell. The other proxies are told, too.
func (d *Database) Stale() uint64 {
	d.keeper.peers.announce(d.name, staleCatalog)
	return d.invalidateLocal()
}

// invalidateLocal is Stale for this proxy alone.
func (d *Database) invalidateLocal() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.invalidateLocked()
}

func (d *Database) invalidateLocked() uint64 {
	d.changes.Add(1)
	d.catalog.Store(nil)
	d.mu.due = d.startFullLoadLocked()
	return d.mu.due
}

// Await asks for w to be roused when a load is over, and returns the number of the
// one that tells of all changes so far.
func (d *Database) Await(w Waiter) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.waiters[w] = struct{}{}
	return d.mu.due
}

// Forget takes back what Await has asked for.
func (d *Database) Forget(w Waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.mu.waiters, w)
}

// AskFunction is for a function that the catalog does not know, and AskRelation for a relation.
func (d *Database) AskFunction() (load uint64, wanted bool) {
	return d.reloadIfOlder(functionReloadAge)
}

// AskRelation looks a relation up: it may have been made past this proxy.
func (d *Database) AskRelation() { d.reloadIfOlder(relationReloadAge) }

// AskRelations looks up relations that a statement names and that the catalog was not asked for. The
// next load tells of them, if there has been none meanwhile.
func (d *Database) AskRelations(class *route.Class) {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := len(d.mu.requested)
	for name := range class.UnseenNames() {
		d.mu.requested[name] = struct{}{}
	}
	if len(d.mu.requested) > before && !d.mu.loading && d.mu.data.lacksAny(d.mu.requested) {
		d.startLoadLocked()
	}
}

// reloadIfOlder loads the catalog because of a name that it does not know, unless it is
// younger than age. It reports the number of the load that tells of the name, and
// whether it is under way.
func (d *Database) reloadIfOlder(age time.Duration) (load uint64, wanted bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.again || time.Since(d.mu.loadedAt) >= age {
		return d.startFullLoadLocked(), true
	}
	return 0, false
}
