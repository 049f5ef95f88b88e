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

// fullState is what is known of a server's being full.
type fullState struct {
	until time.Time // no new connection is tried before
	err   error     // what the server said

	missingKey missingKeyState
}

// missingKeyState is what is known of a server's asking for a key that the role has not: a follower
// that has not replayed a change of the password, or a server that has.
type missingKeyState struct {
	until         time.Time // nothing is tried before, so that reads go elsewhere at once
	err           error
	secretVersion int // how much the role's secret had learnt: with more it is tried again
}

// openConn opens a connection.
func (g *Group) openConn(ctx context.Context, r *Request) (*backend.Conn, error) {
	learned := r.Login.Secret.Learned()
	g.mu.Lock()
	known := g.mu.full.missingKey
	g.mu.Unlock()
	if known.err != nil && known.secretVersion == learned && time.Now().Before(known.until) {
		return nil, known.err
	}
	c, server, err := g.pool.dialVerified(ctx, g.key.Node, g.address, r.Login)
	if err == nil {
		c.Idle = &idleWatcher{group: g, conn: c, server: server}
	}
	if backend.Keyless(err) {
		g.mu.Lock()
		g.mu.full.missingKey = missingKeyState{until: time.Now().Add(serverRetryDelay), err: err, secretVersion: learned}
		g.mu.Unlock()
	}
	return c, err
}

// serverRetryDelay is how long nothing is tried: the janitor comes by as often.
const serverRetryDelay = maintenanceInterval

// recordServerFullLocked notes that a connection could not be had for err, and reports whether it was
// only that the server has none left, and the group has some.
func (g *Group) recordServerFullLocked(err error) bool {
	if !backend.Full(err) || g.mu.openConn == 0 {
		return false
	}
	g.mu.full = fullState{until: time.Now().Add(serverRetryDelay), err: err}
	return true
}

// isServerFullLocked reports whether no new connection is to be tried.
func (g *Group) isServerFullLocked() bool {
	return g.mu.full.err != nil && time.Now().Before(g.mu.full.until)
}

// timeoutErrorLocked is why who has waited in vain is told so.
func (g *Group) timeoutErrorLocked() error {
	if g.mu.full.err != nil {
		return errors.Join(ErrTimeout, g.mu.full.err)
	}
	return ErrTimeout
}
