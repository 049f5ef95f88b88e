package definitions

import (
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Times of the catalog: how long a load may take, how often it is looked over
// for changes that came past the proxy, and how soon a failed load is repeated.
const (
	loadTimeout              = 10 * time.Second
	refreshInterval          = 30 * time.Second
	streamingRefreshInterval = 10 * time.Minute // while the WAL stream reports changes
	retryDelay               = 100 * time.Millisecond
	pauseFactor              = 4           // while definitions keep changing, for one part of loading so many of leaving the servers alone
	maxPause                 = time.Second // but not for longer

	functionReloadAge = time.Second            // a function that is not known now is not looked up again so soon
	relationReloadAge = 5 * time.Second        // a relation neither
	catchUpTimeout    = 200 * time.Millisecond // with a follower that is to come as far as the leader
	triesPerLeaderTry = 5                      // one in so many asks the leader; from then on failures are told of
)

func (d *Database) startFullLoad() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.startFullLoadLocked()
}

// startFullLoadLocked loads the catalog in the background, once more if it is being loaded,
// and returns the number of the load that begins from now on. Where nobody has
// logged in there may be no such database.
func (d *Database) startFullLoadLocked() uint64 {
	d.mu.nextFullLoad = d.mu.started + 1
	return d.startLoadLocked()
}

// startLoadLocked is startFullLoadLocked, but what is known may be added to.
func (d *Database) startLoadLocked() uint64 {
	switch {
	case !d.mu.exists:
	case d.mu.loading:
		d.mu.again = true
	default:
		d.mu.loading = true
		d.keeper.running.Add(1)
		go d.loadLoop() // ends when the catalog is loaded or ctx does; Wait waits for it
	}
	return d.mu.started + 1
}

// loadLoop loads the catalog until it is up to date. While definitions keep changing
// it leaves the servers alone for most of the time: nobody waits for it.
func (d *Database) loadLoop() {
	defer d.keeper.running.Done()
	for try, warned, done := 1, false, false; !done; try++ {
		d.mu.Lock()
		next := d.mu.next
		d.mu.Unlock()
		d.pause(time.Until(next))
		d.mu.Lock()
		d.mu.again = false
		d.mu.started++
		login, load, w := d.chooseLoginLocked(), d.mu.started, loadRequest{names: d.requestedNames, urgent: d.catalog.Load() == nil}
		w.after, w.xids = d.mu.streamed.beginLoad()
		if known := d.mu.data; known != nil && known.asked != nil && known.load >= d.mu.nextFullLoad {
			w.base = known
		}
		d.mu.Unlock()
		start := time.Now()
		p, err := d.keeper.fetchCatalog(login, try, &w)
		switch {
		case err == nil && warned:
			d.keeper.o.Log.Info("functions and relations can be looked up again", "database", d.name)
			fallthrough
		case err == nil:
			try, warned = 0, false
		case try >= triesPerLeaderTry && !warned && d.keeper.ctx.Err() == nil && !isDatabaseMissing(err):
			warned = true
			d.keeper.o.Log.Warn("functions and relations could not be looked up: everything goes to the leader meanwhile",
				"database", d.name, "user", login.User, "error", err)
		}
		done = d.finishLoad(p, err, loadAttempt{load, try, login, time.Since(start), w.base == nil, len(w.xids)})
	}
}

// loadAttempt is how a catalog was asked for.
type loadAttempt struct {
	load  uint64
	try   int
	login backend.Login
	took  time.Duration
	full  bool // everything
	xids  int  // how many of streamedChanges.xids it has waited for
}

// maxRequestedNames is how many names are kept before those are forgotten that no relation has.
const maxRequestedNames = 10000

// requestedNames are the relations that are named by statements.
func (d *Database) requestedNames() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.mu.requested))
}

// chooseLoginLocked is what to look names up with: a client's login, or that of the monitor if
// none of theirs will do.
func (d *Database) chooseLoginLocked() backend.Login {
	login, ok := d.mu.logins.mostRecent()
	if !ok {
		login = d.keeper.o.Monitor()
	}
	return backend.Login{
		User: login.User, Password: login.Password, Secret: login.Secret, Database: d.name, TLS: d.keeper.o.Monitor().TLS,
	}
}

// pause leaves the servers alone for a while, or until somebody brings a login when there
// is none.
func (d *Database) pause(t time.Duration) {
	select {
	case <-d.keeper.ctx.Done():
	case <-d.firstLogin:
	case <-time.After(t):
	}
}

// retryDelayLocked is how soon to try again after a failure.
func (d *Database) retryDelayLocked(err error, l *loadAttempt) time.Duration {
	if !Refuses(err) {
		return min(retryDelay<<(l.try/triesPerLeaderTry), maxPause)
	}
	if _, ok := d.mu.logins.mostRecent(); ok {
		d.mu.logins.drop(l.login)
		return 0 // with another
	}
	return min(retryDelay<<min(l.try, 10), refreshInterval)
}

// isDatabaseMissing reports whether the error is that there is no such database.
func isDatabaseMissing(err error) bool {
	return err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidCatalogName
}

// finishLoad takes in what a load has told and rouses the sessions that it may be news
// for. It reports whether no other is wanted.
func (d *Database) finishLoad(p *catalogData, err error, l loadAttempt) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.next = time.Now().Add(min(pauseFactor*l.took, maxPause))
	done := true
	switch {
	case d.keeper.ctx.Err() != nil:
	case isDatabaseMissing(err): // for the next of that name, begin anew
		d.mu.exists, d.mu.logins, d.mu.data = false, logins{}, nil
		d.catalog.Store(nil)
	case err != nil:
		d.mu.next = time.Now().Add(d.retryDelayLocked(err, &l))
		done = false
	default:
		if l.full {
			p.load = l.load
			d.mu.streamed.endLoad(l.xids, p.fromLeader)
			if d.mu.data == nil || d.mu.data.digest != p.digest {
				d.differingLoads.Add(1)
			}
		}
		d.mu.data = p
		catalog := p.catalog
		d.builtin.Store(catalog.Builtin())
		d.native.Store(catalog.Native())
		if l.load >= d.mu.due {
			d.catalog.Store(catalog)
			if l.full {
				d.mu.loadedAt = time.Now()
			}
		}
		d.lastLoad.Store(&Knowledge{catalog, l.load}) // last: who sees it finds other Names, too
		if l.full && len(d.mu.requested) > maxRequestedNames {
			maps.DeleteFunc(d.mu.requested, func(name string, _ struct{}) bool { return !catalog.Has(name) })
		}
		if done = !d.mu.again && !catalog.Held() && !p.lacksAny(d.mu.requested); catalog.Held() {
			d.mu.nextFullLoad, d.mu.next = d.mu.started+1, time.Now().Add(maxPause)
		}
	}
	d.mu.loading = !done
	for w := range d.mu.waiters {
		w.Rouse()
	}
	return done
}

// refreshLoop loads the catalogs anew from time to time.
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
			d.refresh()
		}
	}
}
