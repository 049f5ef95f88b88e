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
	loadTimeout  = 10 * time.Second
	refreshEvery = 30 * time.Second
	refreshRare  = 10 * time.Minute // while the WAL stream reports changes
	retryAfter   = 100 * time.Millisecond
	loadShare    = 4           // while definitions keep changing, for one part of loading so many of leaving the servers alone
	respite      = time.Second // but not for longer

	functionAge = time.Second            // a function that is not known now is not looked up again so soon
	relationAge = 5 * time.Second        // a relation neither
	patience    = 200 * time.Millisecond // with a follower that is to come as far as the leader
	leaderTries = 5                      // one in so many asks the leader; from then on failures are told of
)

func (d *Database) load() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.loadLocked()
}

// loadLocked loads the catalog in the background, once more if it is being loaded,
// and returns the number of the load that begins from now on. Where nobody has
// logged in there may be no such database.
func (d *Database) loadLocked() uint64 {
	d.mu.anew = d.mu.begun + 1
	return d.beginLocked()
}

// beginLocked is loadLocked, but what is known may be added to.
func (d *Database) beginLocked() uint64 {
	switch {
	case !d.mu.exists:
	case d.mu.loading:
		d.mu.again = true
	default:
		d.mu.loading = true
		d.keeper.running.Add(1)
		go d.loader() // ends when the catalog is loaded or ctx does; Wait waits for it
	}
	return d.mu.begun + 1
}

// loader loads the catalog until it is up to date. While definitions keep changing
// it leaves the servers alone for most of the time: nobody waits for it.
func (d *Database) loader() {
	defer d.keeper.running.Done()
	for try, told, over := 1, false, false; !over; try++ {
		d.mu.Lock()
		next := d.mu.next
		d.mu.Unlock()
		d.pause(time.Until(next))
		d.mu.Lock()
		d.mu.again = false
		d.mu.begun++
		login, load, w := d.loginLocked(), d.mu.begun, wanted{names: d.names, urgent: d.catalog.Load() == nil}
		w.after, w.xids = d.mu.streamed.beginLoad()
		if known := d.mu.part; known != nil && known.asked != nil && known.load >= d.mu.anew {
			w.known = known
		}
		d.mu.Unlock()
		start := time.Now()
		p, err := d.keeper.ask(login, try, &w)
		switch {
		case err == nil && told:
			d.keeper.o.Log.Info("functions and relations can be looked up again", "database", d.name)
			fallthrough
		case err == nil:
			try, told = 0, false
		case try >= leaderTries && !told && d.keeper.ctx.Err() == nil && !dropped(err):
			told = true
			d.keeper.o.Log.Warn("functions and relations could not be looked up: everything goes to the leader meanwhile",
				"database", d.name, "user", login.User, "error", err)
		}
		over = d.learn(p, err, lookup{load, try, login, time.Since(start), w.known == nil, len(w.xids)})
	}
}

// lookup is how a catalog was asked for.
type lookup struct {
	load  uint64
	try   int
	login backend.Login
	took  time.Duration
	anew  bool // everything
	xids  int  // how many of streamedChanges.xids it has waited for
}

// maxNamed is how many names are kept before those are forgotten that no relation has.
const maxNamed = 10000

// names are the relations that are named by statements.
func (d *Database) names() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.mu.named))
}

// loginLocked is what to look names up with: a client's login, or that of the monitor if
// none of theirs will do.
func (d *Database) loginLocked() backend.Login {
	login, ok := d.mu.logins.last()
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
	case <-d.entered:
	case <-time.After(t):
	}
}

// retryLocked is how soon to try again after a failure.
func (d *Database) retryLocked(err error, l *lookup) time.Duration {
	if !Refuses(err) {
		return min(retryAfter<<(l.try/leaderTries), respite)
	}
	if _, ok := d.mu.logins.last(); ok {
		d.mu.logins.drop(l.login)
		return 0 // with another
	}
	return min(retryAfter<<min(l.try, 10), refreshEvery)
}

// dropped reports whether the error is that there is no such database.
func dropped(err error) bool {
	return err != nil && backend.ErrorOf(err).Code == sqlstate.InvalidCatalogName
}

// learn takes in what a load has told and rouses the sessions that it may be news
// for. It reports whether no other is wanted.
func (d *Database) learn(p *part, err error, l lookup) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.next = time.Now().Add(min(loadShare*l.took, respite))
	over := true
	switch {
	case d.keeper.ctx.Err() != nil:
	case dropped(err): // for the next of that name, begin anew
		d.mu.exists, d.mu.logins, d.mu.part = false, logins{}, nil
		d.catalog.Store(nil)
	case err != nil:
		d.mu.next = time.Now().Add(d.retryLocked(err, &l))
		over = false
	default:
		if l.anew {
			p.load = l.load
			d.mu.streamed.endLoad(l.xids, p.fromLeader)
			if d.mu.part == nil || d.mu.part.digest != p.digest {
				d.found.Add(1)
			}
		}
		d.mu.part = p
		catalog := p.catalog
		d.builtin.Store(catalog.Builtin())
		d.native.Store(catalog.Native())
		if l.load >= d.mu.due {
			d.catalog.Store(catalog)
			if l.anew {
				d.mu.loaded = time.Now()
			}
		}
		d.known.Store(&Knowledge{catalog, l.load}) // last: who sees it finds other Names, too
		if l.anew && len(d.mu.named) > maxNamed {
			maps.DeleteFunc(d.mu.named, func(name string, _ struct{}) bool { return !catalog.Has(name) })
		}
		if over = !d.mu.again && !catalog.Held() && !p.lacks(d.mu.named); catalog.Held() {
			d.mu.anew, d.mu.next = d.mu.begun+1, time.Now().Add(respite)
		}
	}
	d.mu.loading = !over
	for w := range d.mu.waiters {
		w.Rouse()
	}
	return over
}

// refresher loads the catalogs anew from time to time.
func (k *Keeper) refresher() {
	defer k.running.Done()
	tick := time.NewTicker(refreshEvery)
	defer tick.Stop()
	for {
		select {
		case <-k.ctx.Done():
			return
		case <-tick.C:
		}
		for _, d := range k.all() {
			d.refresh()
		}
	}
}
