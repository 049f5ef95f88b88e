package pool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Limits are the size limits and timeouts of one group.
type Limits struct {
	Size     int           // maximum connections to one node for one database and user
	Min      int           // connections kept open after the group's first use
	Reserve  int           // extra connections allowed beyond Size, for sessions that have waited a long time
	Pressed  time.Duration // how long a session waits before it may use a reserve connection
	Wait     time.Duration // how long a session waits for a connection
	Idle     time.Duration // idle timeout; 0 disables it
	Lifetime time.Duration // maximum age, after which a connection is closed once it is not in use; 0 disables it

	// OfDatabase limits the connections to one node for a database, across all users. OfUser limits
	// them for a user, across all databases. 0 means no limit.
	OfDatabase, OfUser int

	// FallbackShare is the percentage of each connection limit (per group, per database and per
	// user) that may be used by reads that run on the leader for lack of a follower. 0 and 100 mean
	// no limit; see also Group.HasRoomForOverflow.
	FallbackShare int
}

// Options configure a Pool.
type Options struct {
	Limits
	LimitsOf func(database, user string) Limits // if not nil, overrides Limits for each group

	Connect time.Duration // timeout for opening a connection
	Log     *slog.Logger  // default slog.Default()
}

// Key identifies a group: the connections to one node for one database and user.
type Key struct {
	Node           int
	Database, User string
	DBName         string // the database's name on the servers, if clients use an alias
}

// serverDBName returns the name of the database on the servers.
func (k *Key) serverDBName() string { return cmp.Or(k.DBName, k.Database) }

// Errors that Acquire returns, in addition to those of backend.Dial.
var (
	ErrTimeout     = errors.New("no server connection became free in time")
	ErrInterrupted = errors.New("interrupted while waiting for a server connection")
	ErrClosed      = errors.New("the pool is closed")
	ErrAlternative = errors.New("another server can serve the request sooner")

	// ErrFallbackTimeout means that a read timed out because too many reads were already running on
	// the leader for lack of a follower (see Limits.FallbackShare). It wraps ErrTimeout.
	ErrFallbackTimeout = fmt.Errorf("%w for a read on the leader", ErrTimeout)
)

// Pool holds one Group for each Key in use. It is safe for concurrent use.
type Pool struct {
	currentOptions atomic.Pointer[Options] // replaced by Configure
	ctx            context.Context         // cancelled by Close, which aborts all dials
	cancel         context.CancelFunc
	work           sync.WaitGroup // counts the maintenance loop, the dials, and functions posted to event loops

	monitor Monitor     // if nil, server identities are not verified
	roles   roleMonitor // the monitor, if it knows the nodes' roles

	permits permits

	templates sync.Map // set of the names of template databases
	backends  sync.Map // weak pointers to the connections, by backendKey

	mu struct {
		sync.Mutex
		// The pointers are weak, so a group lives only while a session or connection refers to it.
		// A client that tries many database or user names therefore leaks no memory.
		groups       map[Key]weak.Pointer[Group]
		sharedLimits map[sharedLimitKey]weak.Pointer[sharedLimit]
		closed       bool

		databaseNames  map[string]weak.Pointer[databaseName]
		databaseOIDs   map[string]uint32 // as of the last SetDatabases
		databaseOIDsAt topology.Instant
	}
}

// New starts a pool. Close stops it.
func New(o Options) *Pool {
	if o.Log == nil {
		o.Log = slog.Default()
	}
	p := &Pool{}
	p.currentOptions.Store(&o)
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.mu.groups = make(map[Key]weak.Pointer[Group])
	p.mu.sharedLimits = make(map[sharedLimitKey]weak.Pointer[sharedLimit])
	p.mu.databaseNames = make(map[string]weak.Pointer[databaseName])
	p.SetTemplate("template1", true) // the default template of CREATE DATABASE
	p.work.Add(1)
	go p.maintenanceLoop() // this goroutine ends when p.ctx is cancelled; Pool.Close waits for it
	return p
}

// Group returns the group for k, creating it with the given address if necessary. Sessions keep the
// result, so that queries need no lookup.
func (p *Pool) Group(k Key, address string) *Group {
	p.mu.Lock()
	defer p.mu.Unlock()
	if g := p.mu.groups[k].Value(); g != nil {
		return g
	}
	g := &Group{pool: p, key: k, address: address, database: p.databaseNameLocked(k.serverDBName())}
	limits := p.options().limitsForGroup(k)
	g.currentLimits.Store(limits)
	g.sharedLimits = [...]*sharedLimit{
		p.getOrCreateSharedLimitLocked(sharedLimitKey{node: k.Node, name: k.Database}, limits.OfDatabase),
		p.getOrCreateSharedLimitLocked(sharedLimitKey{node: k.Node, user: true, name: k.User}, limits.OfUser),
	}
	g.mu.closed = p.mu.closed
	p.mu.groups[k] = weak.Make(g)
	runtime.AddCleanup(g, p.removeGarbageCollectedGroup, k)
	return g
}

// Address returns the address of the group's server.
func (g *Group) Address() string { return g.address }

// removeGarbageCollectedGroup deletes the map entry of a garbage-collected group, unless a new group has
// replaced it.
func (p *Pool) removeGarbageCollectedGroup(k Key) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.groups[k].Value() == nil {
		delete(p.mu.groups, k)
	}
	if name := k.serverDBName(); p.mu.databaseNames[name].Value() == nil {
		delete(p.mu.databaseNames, name)
	}
}

// Groups returns all existing groups.
func (p *Pool) Groups() []*Group {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make([]*Group, 0, len(p.mu.groups))
	for _, pointer := range p.mu.groups {
		if g := pointer.Value(); g != nil {
			all = append(all, g)
		}
	}
	return all
}

// Close fails all waiters, closes the idle connections, and waits for the pool's goroutines to end.
// Acquired connections are closed when they are released. The event loops must still be running,
// and Close must not be called on one.
func (p *Pool) Close() {
	p.mu.Lock()
	p.mu.closed = true
	p.mu.Unlock()
	for _, g := range p.Groups() {
		g.close()
	}
	p.cancel()
	p.work.Wait()
}

// maintenanceInterval is how often the pool closes expired connections and opens missing ones.
const maintenanceInterval = time.Second

func (p *Pool) maintenanceLoop() {
	defer p.work.Done()
	for {
		select {
		case <-p.ctx.Done():
			return
		case now := <-time.After(topology.UntilTick(maintenanceInterval)):
			for _, g := range p.Groups() {
				g.closeExpiredConns(now)
				g.openMinConns()
				g.arrangeConnsForWaiters() // retries dialing if the server was full
			}
		}
	}
}

// Stat holds the current state and the counters of one group. The field Lent counts acquisitions,
// and the field Destroyed counts closed connections.
type Stat struct {
	Key
	Address string

	Open, Idle, Waiting                       int
	Opened, Failed, Destroyed, TimedOut, Lent uint64
	Waited                                    time.Duration // total wait time of all sessions

	Size   int           // the group's Limits.Size
	Oldest time.Duration // how long the first waiter has been waiting

	Fallback        int // reads that are running on the leader for lack of a follower
	FallbackWaiting int // waiting requests that are blocked by the limit on such fallback reads

	Abandoned int // backends that have not exited since Group.Abandon closed their connections; included in Open
}

// Stat returns the statistics of every group.
func (p *Pool) Stat() []Stat {
	groups := p.Groups()
	stats := make([]Stat, len(groups))
	for i, g := range groups {
		stats[i] = g.stat()
	}
	return stats
}

// shouldCloseIdleConn reports whether the idle connection x should be closed at the given time. The
// argument open is the group's total number of connections.
func (g *Group) shouldCloseIdleConn(x idleConn, open int, now time.Time) bool {
	limits := g.limits()
	idleTimeout, least := limits.Idle, limits.Min
	if g.isTemplateDatabase() {
		idleTimeout, least = templateIdleTimeout, 0
	}
	unused := idleTimeout > 0 && now.Sub(x.since) > idleTimeout && (g.isTemplateDatabase() || !x.Irreplaceable())
	return unused && open > least || open > limits.Size || g.isConnObsolete(x.Conn, now)
}

// templateIdleTimeout is the idle timeout for connections to a template database. PostgreSQL
// refuses to copy a database that has connections, but first waits a few seconds for them to close
// (see vacateDuration).
const templateIdleTimeout = time.Second

// SetTemplate sets whether a database is a template for CREATE DATABASE. Idle connections to a
// template are closed quickly.
func (p *Pool) SetTemplate(database string, is bool) {
	if is {
		p.templates.Store(database, true)
	} else {
		p.templates.Delete(database)
	}
}

func (g *Group) isTemplateDatabase() bool {
	_, is := g.pool.templates.Load(g.key.serverDBName())
	return is
}

// isConnObsolete reports whether c must not be reused: it was opened before the last call of
// Pool.Renew, its server, role or database has changed, or it has exceeded Limits.Lifetime.
func (g *Group) isConnObsolete(c *backend.Conn, now time.Time) bool {
	lifetime := g.limits().Lifetime
	return g.Outdated(c) || !g.isConnToCurrentServer(c) || lifetime > 0 && now.Sub(c.Born) > lifetime
}

// Resting describes an idle connection.
type Resting struct {
	Key
	Address     string
	PID         uint32 // backend process ID
	Born, Since time.Time
	File        int    // the socket's file descriptor
	TLS         string // TLS version and cipher suite; "" if not encrypted
}

// Resting returns all idle connections of the pool.
func (p *Pool) Resting() []Resting {
	var all []Resting
	for _, g := range p.Groups() {
		g.mu.Lock()
		for _, x := range g.mu.idle {
			all = append(all, Resting{Key: g.key, Address: g.address, PID: x.PID(), Born: x.Born, Since: x.since, File: x.Net.File(), TLS: x.TLSInfo})
		}
		g.mu.Unlock()
	}
	return all
}
