package definitions

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Timeouts and intervals of catalog loads. The periodic refresh finds DDL that bypassed the
// proxies.
const (
	loadTimeout              = 10 * time.Second
	refreshInterval          = 30 * time.Second
	streamingRefreshInterval = 10 * time.Minute // used while the WAL stream reports catalog changes
	retryDelay               = 100 * time.Millisecond
	pauseFactor              = 4           // the pause between loads is this many times the duration of the last load
	maxPause                 = time.Second // upper limit of the pause between loads

	// a call of an unknown function triggers a reload only if the catalog is at least this old
	functionReloadAge = time.Second
	// a reference to an unknown relation triggers a reload only if the catalog is at least this old
	relationReloadAge = 5 * time.Second
	catchUpTimeout    = 200 * time.Millisecond // how long a load waits for a follower to catch up
	triesPerLeaderTry = 5                      // every fifth attempt uses the leader; failures are logged from the fifth on
)

func (d *Database) startFullLoad() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.startFullLoadLocked()
}

// startFullLoadLocked starts a full load in the background, or queues one if a load is running. It
// returns the number of that load. It starts nothing before a client has logged in, because the
// database may not exist.
func (d *Database) startFullLoadLocked() uint64 {
	d.mu.nextFullLoad = d.mu.started + 1
	return d.startLoadLocked()
}

// startLoadLocked starts a catalog load in the background, or queues one if a load is running, and
// returns the sequence number of that load. Unless a full load is due, the load may just add
// relations to the current catalog.
func (d *Database) startLoadLocked() uint64 {
	switch {
	case !d.mu.exists, d.suspendIfIdleLocked():
	case d.mu.loading:
		d.mu.again = true
	default:
		d.mu.loading = true
		d.keeper.running.Add(1)
		go d.loadLoop() // ends when the catalog is loaded or ctx ends; Keeper.Wait waits for it
	}
	return d.mu.started + 1
}

// loadLoop loads the catalog until it is up to date. While DDL continues, it pauses between loads
// to limit the work on the servers.
func (d *Database) loadLoop() {
	defer d.keeper.running.Done()
	for try, warned, done := 1, false, false; !done; try++ {
		d.mu.Lock()
		next := d.mu.next
		d.mu.Unlock()
		d.sleepBetweenLoads(time.Until(next))
		d.mu.Lock()
		if d.suspendIfIdleLocked() { // for example, after failing for a long time
			d.mu.loading = false
			d.mu.Unlock()
			return
		}
		d.mu.again = false
		d.mu.started++
		login, load, w := d.chooseLoginLocked(), d.mu.started, loadRequest{names: d.requestedRelationNames, urgent: d.catalog.Load() == nil}
		w.lastTook = d.mu.took
		w.after, w.xids = d.mu.streamed.beginLoad()
		if base := d.mu.data; base != nil && base.asked != nil && base.load >= d.mu.nextFullLoad {
			w.base = base
		}
		d.mu.Unlock()
		start := time.Now()
		p, err := d.keeper.fetchCatalog(login, try, &w)
		if w.base == nil && w.took > 0 || w.took >= slowLoad { // a quick load of a few relations says nothing about a full one
			d.mu.Lock()
			d.mu.took = w.took
			d.mu.Unlock()
		}
		switch {
		case err == nil && warned:
			d.keeper.o.Log.Info("catalog loaded after earlier failures", "database", d.name)
			fallthrough
		case err == nil:
			try, warned = 0, false
		case try >= triesPerLeaderTry && !warned && d.keeper.ctx.Err() == nil && !isDatabaseMissing(err):
			warned = true
			d.keeper.o.Log.Warn("could not load the catalog; reads of tables may run on the leader until a load succeeds",
				"database", d.name, "user", login.User, "error", err)
		}
		done = d.finishLoad(p, err, loadAttempt{load, try, login, time.Since(start) - w.queued, w.base == nil, len(w.xids)})
	}
}

// loadAttempt describes one attempt to load a catalog.
type loadAttempt struct {
	load  uint64
	try   int
	login backend.Login
	took  time.Duration
	full  bool // the load replaces all earlier data
	xids  int  // number of catalog-changing transactions, reported by the WAL stream, that this load includes
}

// Limits on the set of relation names that are loaded on demand. A statement with a name that does not
// fit runs on the leader.
const (
	maxRequestedNames = 50_000
	// when the set is larger than this, a full load removes the names of relations that do not exist
	manyRequestedNames = 10_000
	maxNameBytes       = 3 * 63 // PostgreSQL's limit, after a conversion to UTF-8
)

// requestedRelationNames returns the names of the relations that are loaded on demand because statements
// have used them.
func (d *Database) requestedRelationNames() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.mu.requested))
}

// chooseLoginLocked returns the credentials for a load: those of the monitoring role or, if the
// servers do not let it into the database, those of a client. Every role gets the same result.
func (d *Database) chooseLoginLocked() backend.Login {
	login, ok := d.mu.logins.mostRecent()
	if !ok || !d.mu.logins.monitorRefused {
		login = d.keeper.o.MonitorLogin()
	}
	return backend.Login{
		User: login.User, Password: login.Password, Secret: login.Secret, Database: d.name, TLS: d.keeper.o.MonitorLogin().TLS,
	}
}

// sleepBetweenLoads sleeps for the duration t between catalog loads. It returns early at shutdown, or when a
// client's login supplies the first credentials for loading the catalog.
func (d *Database) sleepBetweenLoads(t time.Duration) {
	select {
	case <-d.keeper.ctx.Done():
	case <-d.firstLogin:
	case <-time.After(t):
	}
}

// retryDelayLocked returns how long to wait after a failed load. If the login may be the cause, it
// makes the next attempt use another.
func (d *Database) retryDelayLocked(err error, l *loadAttempt) time.Duration {
	logins := &d.mu.logins
	_, hasClients := logins.mostRecent()
	switch {
	case IsLoginRefused(err) && !hasClients:
		return min(retryDelay<<min(l.try, 10), refreshInterval)
	case IsLoginRefused(err) && !logins.monitorRefused:
		logins.monitorRefused = true
		return 0
	case IsLoginRefused(err):
		logins.drop(l.login)
		return 0
	case logins.monitorRefused:
		logins.postpone(l.login)
	case l.try >= triesPerLeaderTry && !errors.Is(err, errBehind) && !errors.Is(err, errNoNode): // it may have a connection limit, for example
		logins.monitorRefused = true
	}
	return min(retryDelay<<min(l.try/triesPerLeaderTry, 10), maxPause)
}

// isDatabaseMissing reports whether err says that the database does not exist.
func isDatabaseMissing(err error) bool {
	return err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidCatalogName
}

// finishLoad publishes the result of a load, schedules the next load and notifies the waiters. It
// reports whether no further load is needed.
func (d *Database) finishLoad(data *catalogData, err error, attempt loadAttempt) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.next = time.Now().Add(min(pauseFactor*attempt.took, maxPause))
	done := true
	switch {
	case d.keeper.ctx.Err() != nil:
	case isDatabaseMissing(err) && d.mu.again: // the name may exist again by now
		d.catalog.Store(nil)
		done = false
	case isDatabaseMissing(err): // forget the catalog and credentials: a new database may later get the same name
		d.mu.exists, d.mu.logins, d.mu.data = false, logins{}, nil
		d.catalog.Store(nil)
	case err != nil:
		d.mu.next = time.Now().Add(d.retryDelayLocked(err, &attempt))
		done = false
	default:
		if attempt.full {
			data.load = attempt.load
			d.mu.streamed.endLoad(attempt.xids, data.fromLeader)
			if d.mu.data == nil || d.mu.data.digest != data.digest {
				d.differingLoads.Add(1)
			}
		}
		d.mu.data = data
		catalog := data.catalog
		d.builtin.Store(catalog.Builtin())
		d.native.Store(catalog.Native())
		if attempt.load >= d.mu.due {
			d.catalog.Store(catalog)
			if attempt.full {
				d.mu.loadedAt = time.Now()
			}
		}
		d.lastLoad.Store(&LoadResult{catalog, attempt.load}) // stored last, so that a reader of this value also sees the new catalog
		if attempt.full && len(d.mu.requested) > manyRequestedNames {
			maps.DeleteFunc(d.mu.requested, func(name string, _ struct{}) bool { return !catalog.Has(name) })
		}
		if done = !d.mu.again && !catalog.Held() && !data.lacksAnyRelation(d.mu.requested); catalog.Held() {
			d.mu.nextFullLoad, d.mu.next = d.mu.started+1, time.Now().Add(maxPause)
		}
	}
	d.mu.loading = !done
	for w := range d.mu.waiters {
		w.NotifyLoadDone()
	}
	return done
}

// refreshLoop periodically refreshes the catalogs of all databases.
func (k *Keeper) refreshLoop() {
	defer k.running.Done()
	tick := time.NewTicker(refreshInterval)
	defer tick.Stop()
	for {
		select {
		case <-k.ctx.Done():
			return
		case <-tick.C:
		}
		for _, d := range k.allDatabases() {
			d.countUnusedTick()
			d.reloadCatalogIfDue()
		}
	}
}
