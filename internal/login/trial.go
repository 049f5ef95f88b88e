package login

import (
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The catalog does not show everything that a server checks at login, for example LDAP, an expiring
// access token or an extension's hook. So the proxy makes a trial login: it opens a server
// connection only to see whether the server accepts it. All sessions that need the same check share
// one trial login, and its result expires.

// trialTimeout limits a login that is made only to see whether a server accepts it.
const trialTimeout = 5 * time.Second

// TrialLogin is a login to a server that is made only to see whether the server accepts it. It may be
// running or finished, and is safe for concurrent use.
type TrialLogin struct {
	started topology.Instant

	done     atomic.Bool // true once the trial has finished and its result is set
	admitted bool
	err      error

	mu      sync.Mutex
	waiting []reactor.Waker
}

// trialKey is the key under which an account caches the result of a test login to a server. Logins
// with equal keys must have the same result.
type trialKey struct {
	fingerprint [sha256.Size]byte // a hash of the startup parameters
	secret      *auth.Secret      // credentials of the test login; nil if it has no password
	// replication mode; set only for a test login without a password, which sends no other startup
	// parameters
	replication Replication
}

// newSuccessfulTrialLogin returns the result of a successful test login, for a server connection that was
// opened for another purpose at the given time.
func newSuccessfulTrialLogin(dialed topology.Instant) *TrialLogin {
	t := &TrialLogin{started: dialed, admitted: true}
	t.done.Store(true)
	return t
}

// IsReusable reports whether another client can share this test login: it is still running, or it
// finished without an error and started less than maxAge ago.
func (t *TrialLogin) IsReusable(maxAge time.Duration) bool {
	return t != nil && (!t.done.Load() || t.err == nil && topology.Now().Since(t.started) < maxAge)
}

// runTrialLoginInBackground calls the login function in the background, and returns a handle on which callers
// can wait for the result.
func (a *Authenticator) runTrialLoginInBackground(login func(context.Context) (admitted bool, err error)) *TrialLogin {
	t := &TrialLogin{started: topology.Now()}
	a.env.Background.Go(func() { // ends within trialTimeout
		ctx, cancel := context.WithTimeout(a.ctx, trialTimeout)
		defer cancel()
		t.admitted, t.err = login(ctx)
		t.mu.Lock()
		defer t.mu.Unlock()
		t.done.Store(true)
		for _, w := range t.waiting {
			w.Wake()
		}
		t.waiting = nil
	})
	return t
}

// Wait suspends the given task until the test login has finished, and returns whether the server
// accepted it.
func (t *TrialLogin) Wait(task *reactor.Task) (admitted bool, err error) {
	t.mu.Lock()
	if !t.done.Load() {
		t.waiting = append(t.waiting, task.Waker())
	}
	t.mu.Unlock()
	for !t.done.Load() {
		if task.Wait(time.Time{})&reactor.Closed != 0 {
			return false, clienterr.ErrShutdown
		}
	}
	return t.admitted, t.err
}

// getOrStartTrialLogin returns the account's cached test login for the given key, so that clients share
// its result. It starts a new test login if none is cached, or if the cached one has failed or
// expired.
func (a *Authenticator) getOrStartTrialLogin(account *Account, key trialKey, login func(context.Context) (bool, error)) *TrialLogin {
	account.mu.Lock()
	defer account.mu.Unlock()
	t := account.trials[key]
	if !t.IsReusable(a.RecheckInterval()) {
		t = a.runTrialLoginInBackground(login)
		account.cacheTrialLoginLocked(key, t)
	}
	return t
}

func (a *Account) cacheTrialLoginLocked(key trialKey, t *TrialLogin) {
	if a.trials == nil || len(a.trials) >= maxTrials {
		a.trials = make(map[trialKey]*TrialLogin)
	}
	a.trials[key] = t
}

// RecheckInterval returns how long the result of a login to a server is reused.
func (a *Authenticator) RecheckInterval() time.Duration {
	o := &a.config.Load().Auth
	if o.Recheck <= 0 {
		return defaultRecheck
	}
	return o.Recheck
}

// newTrialLoginFunc returns a function that tests a login by opening a connection to the node and
// closing it. A "too many connections" error does not count as a refusal, because clients can share
// the server connections that are already open.
func (a *Authenticator) newTrialLoginFunc(node int, login backend.Login) func(context.Context) (bool, error) {
	address := a.env.Board.View().Nodes[node].Address
	login.Verify = a.env.Watcher.Verifier(node)
	return func(ctx context.Context) (bool, error) {
		ctx, cancel := a.env.Watcher.WhileReachable(ctx, node)
		defer cancel()
		conn, err := backend.Dial(ctx, node, address, login)
		switch {
		case backend.Full(err):
			return false, nil
		case err != nil:
			return false, err
		}
		conn.Close()
		return true, nil
	}
}

// StartTrialLoginToNode starts a background login to the node, only to see whether the server accepts it.
func (a *Authenticator) StartTrialLoginToNode(node int, login backend.Login) *TrialLogin {
	return a.runTrialLoginInBackground(a.newTrialLoginFunc(node, login))
}

// VerifyServerAcceptsLogin tests whether a server accepts a new connection with the given login, and returns the
// server's error if not. Clients of the account that have the same credentials and startup
// parameters share a successful result for a limited time (RecheckInterval).
func (at *Attempt) VerifyServerAcceptsLogin(a *Account, login backend.Login, fingerprint string) error {
	return at.client.Host.OnAnyNode(func(node int) error {
		key := trialKey{fingerprint: sha256.Sum256([]byte(fingerprint)), secret: login.Secret}
		_, err := at.auth.getOrStartTrialLogin(a, key, at.auth.newTrialLoginFunc(node, login)).Wait(at.client.Task)
		return err
	})
}

// RecordSuccessfulServerLogin records that a server accepted a connection with the given login, opened at the given
// time. Later clients with the same credentials and startup parameters then need no separate test
// login.
func (a *Account) RecordSuccessfulServerLogin(login backend.Login, fingerprint string, dialed topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.cacheTrialLoginLocked(trialKey{fingerprint: sha256.Sum256([]byte(fingerprint)), secret: login.Secret}, newSuccessfulTrialLogin(dialed))
}
