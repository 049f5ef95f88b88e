package pool

import (
	"bytes"
	"maps"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
)

// Release takes back a connection that is idle, at a message boundary and
// without session state: the next in line gets it, else it rests. It runs on
// the connection's loop. In doubt call Destroy instead.
func (g *Group) Release(c *backend.Conn) {
	takeBack(c)
	g.place(c, false)
}

// Destroy closes a connection instead of taking it back. It runs on the
// connection's loop.
func (g *Group) Destroy(c *backend.Conn) {
	takeBack(c)
	c.Close()
	g.gone()
}

// takeBack ends a loan. Two sessions on one connection would read each other's
// rows, so a connection that comes back twice is not survived.
func takeBack(c *backend.Conn) {
	if !c.Lent {
		panic("pool: a connection came back that is not on loan")
	}
	c.Lent = false
	c.Net.OnReady(nil) // the borrower may have had it watched
}

// place finds a place for a connection that nobody uses: with the first in line
// whom it can serve, else among the idle ones. It is closed if it is too old, if
// its server has closed it, or to make room for one that the first in line
// needs. came says that it was on its way to the line. It runs on the
// connection's loop.
func (g *Group) place(c *backend.Conn, came bool) {
	l := c.Net.Loop()
	now := l.Now()
	aged := g.aged(c, now)
	if aged || !quiet(c) {
		if home := c.Home(); home != nil && !aged {
			home.Lost(c.PID(), terminated(c))
		}
		c.Close()
		if came {
			g.lost(c.Fingerprint)
		} else {
			g.gone()
		}
		return
	}
	next, fits := g.handOver(c, came, now)
	if !fits {
		c.Close()
		g.gone()
	}
	next.WakeOn(l)
}

// handOver gives c to the first in line whom it can serve, who is then to be
// woken, or lets it rest if there is none.
func (g *Group) handOver(c *backend.Conn, came bool, now time.Time) (next reactor.Waker, fits bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if came {
		g.arrivedLocked(c.Fingerprint)
	}
	if g.mu.closed || g.claimedLocked(now) {
		return next, false
	}
	w, fits := g.nextLocked(c, now)
	switch {
	case !fits:
	case w == nil && now.Before(g.mu.vacant):
		return next, false
	case w == nil:
		g.mu.idle = append(g.mu.idle, idle{Conn: c, since: now})
		c.Net.OnReady(c.Idle)
	default:
		g.leaveLocked(w)
		if w.loop != c.Net.Loop() {
			c.Net.Detach()
		}
		w.conn, next = c, w.waker
	}
	return next, fits
}

// patience is how long somebody in line may be overtaken by others whom the
// connections that come back can serve, while he needs one with other startup
// parameters, and how much time passes at least before the next connection is
// given up for such a one: a login costs as much as many queries.
const patience = 50 * time.Millisecond

// nextLocked finds the first in line whom c can serve, if anybody. It does not fit if
// there is nobody, but somebody whom it cannot serve and who has nothing coming: its
// place serves him. Nor does it if such a one is first and has been patient, or if
// there is one too many and nobody whose request is brief.
func (g *Group) nextLocked(c *backend.Conn, now time.Time) (w *waiter, fits bool) {
	var left map[string]int
	if g.mu.line.length > 0 && len(g.mu.coming) > 0 {
		left = maps.Clone(g.mu.coming)
	}
	spare := g.mu.open > g.most()
	fits = !spare
	for w := g.mu.line.first; w != nil; w = w.behind {
		f := w.request.Fingerprint
		switch {
		case spare && !w.request.Brief:
		case g.servesLocked(c, &w.request):
			return w, true
		case left[f] > 0:
			left[f]--
		case now.Sub(w.since) >= patience && now.Sub(g.mu.exchanged) >= patience:
			g.mu.exchanged = now
			return nil, false
		default:
			fits = false
		}
	}
	return nil, fits
}

// terminated reports whether the server has closed c as pg_terminate_backend and a
// shutdown do. The first byte of what it said has been read.
func terminated(c *backend.Conn) bool {
	var b [512]byte
	n, _ := c.Net.TryRead(b[:])
	return bytes.Contains(b[:n], []byte("\x00C57P01\x00"))
}

// gone accounts for a connection that is no more; the place goes to the first
// in line who has nothing coming.
func (g *Group) gone() {
	g.mu.Lock()
	g.goneLocked()
	g.mu.Unlock()
	g.offer()
}

func (g *Group) goneLocked() {
	g.closedLocked()
	g.mu.stat.Destroyed++
	g.supplyLocked()
}

// watch looks after an idle connection that becomes readable.
type watch struct {
	group  *Group
	conn   *backend.Conn
	server backend.Identity // that conn has reached; zero without a Monitor
}

// Run implements reactor.Runner.
func (w *watch) Run(*reactor.Task) {
	if w.group.takeIdle(w.conn) {
		w.group.place(w.conn, false)
	}
}

// takeIdle takes c out of the idle ones; false if it is not among them any more.
func (g *Group) takeIdle(c *backend.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for i := range g.mu.idle {
		if g.mu.idle[i].Conn == c {
			g.removeIdleLocked(i)
			return true
		}
	}
	return false
}

// Enter lends c to somebody who has a question for that very process, if nobody uses it. It
// runs on the connection's loop.
func (g *Group) Enter(c *backend.Conn) bool {
	if !g.takeIdle(c) {
		return false
	}
	c.Net.OnReady(nil)
	c.Lent = true
	return true
}

// expire closes the connections that have been idle or alive for too long, and
// what is left of the reserve.
func (g *Group) expire(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	open, over := g.mu.open, g.excess()
	for i := len(g.mu.idle) - 1; i >= 0; i-- {
		if over > 0 || g.expired(g.mu.idle[i], open, now) {
			open--
			over--
			g.retire(g.removeIdleLocked(i))
		}
	}
}

// Vacate closes the idle connections to a database of a node, and those that come
// back in the next few seconds. PostgreSQL neither drops nor copies a database that
// somebody is connected to, but waits so long for those who leave
// (CountOtherDBBackends in procarray.c).
func (p *Pool) Vacate(node int, database string) {
	for _, g := range p.Groups() {
		if g.key.Node == node && g.key.onServers() == database {
			g.vacate(vacancy)
		}
	}
}

// Leave closes the idle connections to a node, and those that come back for a while:
// while a server is shutting down it waits for them to end.
func (p *Pool) Leave(node int, while time.Duration) {
	for _, g := range p.Groups() {
		if g.key.Node == node {
			g.vacate(while)
		}
	}
}

// Forget gives up the groups of a node that was removed, so that its number may be another's. false: there are
// connections, or somebody waits for one.
func (p *Pool) Forget(node int) bool {
	for _, g := range p.Groups() {
		if g.key.Node == node && !g.giveUp() {
			return false
		}
	}
	return true
}

func (g *Group) giveUp() bool {
	g.mu.Lock()
	left := g.mu.open > 0 || g.mu.line.length > 0
	if !left {
		g.mu.closed = true
		g.forgotten.Store(true)
	}
	g.mu.Unlock()
	if left {
		return false
	}
	g.pool.mu.Lock()
	defer g.pool.mu.Unlock()
	if g.pool.mu.groups[g.key].Value() == g {
		delete(g.pool.mu.groups, g.key)
	}
	return true
}

// Forgotten reports whether the group was given up: its sessions need another one.
func (g *Group) Forgotten() bool { return g.forgotten.Load() }

// vacancy is how long PostgreSQL waits.
const vacancy = 5 * time.Second

func (g *Group) vacate(while time.Duration) {
	g.mu.Lock()
	if until := time.Now().Add(while); until.After(g.mu.vacant) {
		g.mu.vacant = until
	}
	g.mu.Unlock()
	g.clear()
}

// retire closes a connection that was idle until now.
func (g *Group) retire(c *backend.Conn) {
	g.post(c.Net.Loop(), func() {
		closeIdle(c)
		g.gone()
	})
}

// closeIdle closes a connection that is watched. It runs on its loop.
func closeIdle(c *backend.Conn) {
	c.Net.OnReady(nil)
	c.Close()
}

// close fails everybody in line and closes the idle connections.
func (g *Group) close() {
	g.mu.Lock()
	g.mu.closed = true
	told := g.dismissLocked(ErrClosed, true, "")
	for _, x := range g.mu.idle {
		g.retire(x.Conn)
	}
	g.mu.idle = nil
	g.mu.Unlock()
	wake(told)
}
