package pool

import (
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
)

// A server that has no connection left for a user is there, and those that the group has are
// as good as ever. So who stands in line waits for one of them to come back, as if there were
// no room for more, and the janitor has a new one tried now and then.

// full is what is known of a server's being full.
type full struct {
	until time.Time // no new connection is tried before
	err   error     // what the server said

	keyless keyless
}

// keyless is what is known of a server's asking for a key that the role has not: a follower
// that has not replayed a change of the password, or a server that has.
type keyless struct {
	until   time.Time // nothing is tried before, so that reads go elsewhere at once
	err     error
	learned int // how much the role's secret had learnt: with more it is tried again
}

// open opens a connection.
func (g *Group) open(ctx context.Context, r *Request) (*backend.Conn, error) {
	learned := r.Login.Secret.Learned()
	g.mu.Lock()
	known := g.mu.full.keyless
	g.mu.Unlock()
	if known.err != nil && known.learned == learned && time.Now().Before(known.until) {
		return nil, known.err
	}
	c, server, err := g.pool.dialVerified(ctx, g.key.Node, g.address, r.Login)
	if err == nil {
		c.Idle = &watch{group: g, conn: c, server: server}
	}
	if backend.Keyless(err) {
		g.mu.Lock()
		g.mu.full.keyless = keyless{until: time.Now().Add(fullPause), err: err, learned: learned}
		g.mu.Unlock()
	}
	return c, err
}

// fullPause is how long nothing is tried: the janitor comes by as often.
const fullPause = janitorPause

// fillsLocked notes that a connection could not be had for err, and reports whether it was
// only that the server has none left, and the group has some.
func (g *Group) fillsLocked(err error) bool {
	if !backend.Full(err) || g.mu.open == 0 {
		return false
	}
	g.mu.full = full{until: time.Now().Add(fullPause), err: err}
	return true
}

// fullLocked reports whether no new connection is to be tried.
func (g *Group) fullLocked() bool { return g.mu.full.err != nil && time.Now().Before(g.mu.full.until) }

// timeoutLocked is why who has waited in vain is told so.
func (g *Group) timeoutLocked() error {
	if g.mu.full.err != nil {
		return errors.Join(ErrTimeout, g.mu.full.err)
	}
	return ErrTimeout
}
