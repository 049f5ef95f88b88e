package pool

import (
	"context"
	"errors"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
)

// A server that has no free connection slot is still running, and the group's existing connections
// still work. So waiters wait for a released connection, as if the group were at its size limit,
// and the maintenance loop periodically tries to open a new one.

// fullState records that the server has refused a connection for lack of slots.
type fullState struct {
	until time.Time // no new connection is attempted before this time
	err   error     // the server's error; nil if the server is not full

	missingKey missingKeyState
}

// missingKeyState records that a login failed because the proxy has no SCRAM keys that match the
// role's verifier on the server. This happens around a password change, when the server has a newer
// or older password than the proxy has seen.
type missingKeyState struct {
	until time.Time // dials fail immediately until this time, so that reads move to another node
	err   error
	// the version number of the role's credentials when the login failed; a new version allows an
	// immediate retry
	secretVersion int
}

// openConn dials and verifies a connection for r. After a failure for missing SCRAM keys it returns
// that error without dialing, until serverRetryDelay has passed or the role's secret has changed.
func (g *Group) openConn(ctx context.Context, r *Request) (*backend.Conn, error) {
	learned := r.Login.Secret.Learned()
	g.mu.Lock()
	known := g.mu.full.missingKey
	g.mu.Unlock()
	if known.err != nil && known.secretVersion == learned && time.Now().Before(known.until) {
		return nil, known.err
	}
	c, server, err := g.pool.dialAndVerifyServer(ctx, g.key.Node, g.address, r.Login)
	if err == nil {
		c.Idle = &idleWatcher{group: g, conn: c, server: server}
		if err := g.checkNewConn(c); err != nil {
			c.Close()
			return nil, err
		}
	}
	if backend.Keyless(err) {
		g.mu.Lock()
		g.mu.full.missingKey = missingKeyState{until: time.Now().Add(serverRetryDelay), err: err, secretVersion: learned}
		g.mu.Unlock()
	}
	return c, err
}

// serverRetryDelay is how long the group waits before dialing again after the server was full or
// SCRAM keys were missing.
const serverRetryDelay = maintenanceInterval

// recordServerFullLocked reports whether err means that the server is full while the group still
// has connections. If so, it suspends dialing for serverRetryDelay.
func (g *Group) recordServerFullLocked(err error) bool {
	if !backend.Full(err) || g.mu.openConn == 0 {
		return false
	}
	g.mu.full = fullState{until: time.Now().Add(serverRetryDelay), err: err}
	return true
}

// isServerFullLocked reports whether dialing is suspended because the server was recently full.
func (g *Group) isServerFullLocked() bool {
	return g.mu.full.err != nil && time.Now().Before(g.mu.full.until)
}

// timeoutErrorLocked returns the error for a waiter that timed out: ErrTimeout, joined with the
// server's error if the server is full.
func (g *Group) timeoutErrorLocked() error {
	if g.mu.full.err != nil {
		return errors.Join(ErrTimeout, g.mu.full.err)
	}
	return ErrTimeout
}
