package login

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The catalog does not show everything that a server checks at login: LDAP, the validity of a
// token, an extension's hook. The proxy finds out with a trial login. All sessions that need the
// same check share one trial, and its result expires.

// trialTimeout bounds one trial login.
const trialTimeout = 5 * time.Second

// Trial is a login to a server that is made only to see whether the server accepts it. It may be
// running or finished, and is safe for concurrent use.
type Trial struct {
	started topology.Instant

	done     atomic.Bool // true once the trial has finished and its result is set
	admitted bool
	err      error

	mu      sync.Mutex
	waiting []reactor.Waker
}

// trialKey groups the trial logins of an account that must have the same result.
type trialKey struct {
	fingerprint string       // identifies the startup parameters
	secret      *auth.Secret // nil: the trial has no password
	replication Replication  // set only for a trial without a password, which has no other parameters
}

// newPassedTrial returns a finished, successful Trial for a connection that was dialed for another
// purpose.
func newPassedTrial(dialed topology.Instant) *Trial {
	t := &Trial{started: dialed, admitted: true}
	t.done.Store(true)
	return t
}

// IsReusable reports whether t is running, or finished without an error and is younger than maxAge.
func (t *Trial) IsReusable(maxAge time.Duration) bool {
	return t != nil && (!t.done.Load() || t.err == nil && topology.Now().Since(t.started) < maxAge)
}

// startTrialLogin calls the login function in the background, and returns a Trial for its result.
func (a *Authenticator) startTrialLogin(login func(context.Context) (admitted bool, err error)) *Trial {
	t := &Trial{started: topology.Now()}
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

// Wait parks task until the trial has finished, and returns its result.
func (t *Trial) Wait(task *reactor.Task) (admitted bool, err error) {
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

// sharedTrialLogin returns the account's trial login for the given key, so that clients share it. It
// starts a new one if the last has expired.
func (a *Authenticator) sharedTrialLogin(account *Account, key trialKey, login func(context.Context) (bool, error)) *Trial {
	account.mu.Lock()
	defer account.mu.Unlock()
	t := account.trials[key]
	if !t.IsReusable(a.RecheckInterval()) {
		t = a.startTrialLogin(login)
		account.storeTrialLoginLocked(key, t)
	}
	return t
}

func (a *Account) storeTrialLoginLocked(key trialKey, t *Trial) {
	if a.trials == nil || len(a.trials) >= maxTrials {
		a.trials = make(map[trialKey]*Trial)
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

// newTrialLoginFunc returns a function that makes a trial login: it opens a connection to the node and
// closes it. A server without free slots does not count as a refusal, because its limits apply to
// server connections, and clients can share those that are open.
func (a *Authenticator) newTrialLoginFunc(node int, login backend.Login) func(context.Context) (bool, error) {
	address := a.env.Board.View().Nodes[node].Address
	login.Verify = a.env.Watcher.Verifier(node)
	return func(ctx context.Context) (bool, error) {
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

// StartTrial starts a trial login to node in the background.
func (a *Authenticator) StartTrial(node int, login backend.Login) *Trial {
	return a.startTrialLogin(a.newTrialLoginFunc(node, login))
}

// Recheck returns the server's error if the server refuses a new connection with the given login.
// For RecheckInterval, the result is shared among those clients of the account that have the same
// secret and the same startup parameters.
func (at *Attempt) Recheck(a *Account, login backend.Login, fingerprint string) error {
	return at.client.Host.OnAnyNode(func(node int) error {
		key := trialKey{fingerprint: fingerprint, secret: login.Secret}
		_, err := at.auth.sharedTrialLogin(a, key, at.auth.newTrialLoginFunc(node, login)).Wait(at.client.Task)
		return err
	})
}

// RecordLogin records that a server accepted a connection with the given login, dialed at the given
// time. Recheck then needs no trial login for the same secret and startup parameters.
func (a *Account) RecordLogin(login backend.Login, fingerprint string, dialed topology.Instant) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.storeTrialLoginLocked(trialKey{fingerprint: fingerprint, secret: login.Secret}, newPassedTrial(dialed))
}
