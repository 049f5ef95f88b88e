package session

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/topology"
)

// The catalog does not show everything that a server checks at login: LDAP, the validity of a
// token, an extension's hook. The proxy finds out with a trial login. All sessions that need the
// same answer share one trial, and its result expires.

// trialTimeout bounds one trial login.
const trialTimeout = 5 * time.Second

// trial is one trial login, running or finished.
type trial struct {
	started topology.Instant

	done     atomic.Bool // admitted and err are set
	admitted bool
	err      error

	mu      sync.Mutex
	waiting []reactor.Waker
}

// trialKey identifies the trials of an account that have the same result.
type trialKey struct {
	fingerprint string       // of the startup parameters
	secret      *auth.Secret // nil: the trial has no password
}

// passedTrial stands for a connection that was opened for another purpose.
func passedTrial(dialed topology.Instant) *trial {
	t := &trial{started: dialed, admitted: true}
	t.done.Store(true)
	return t
}

// reusable reports whether t is running, or finished without an error and is younger than maxAge.
func (t *trial) reusable(maxAge time.Duration) bool {
	return t != nil && (!t.done.Load() || t.err == nil && topology.Now().Since(t.started) < maxAge)
}

// startTrial runs login in the background.
func (s *Server) startTrial(login func(context.Context) (admitted bool, err error)) *trial {
	t := &trial{started: topology.Now()}
	s.loads.Go(func() { // ends within trialTimeout; Server.Close waits for it
		ctx, cancel := context.WithTimeout(s.ctx, trialTimeout)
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

// awaitTrial returns the result of t.
func (s *session) awaitTrial(t *trial) (admitted bool, err error) {
	t.mu.Lock()
	if !t.done.Load() {
		t.waiting = append(t.waiting, s.waker())
	}
	t.mu.Unlock()
	for !t.done.Load() {
		if s.task.Wait(noDeadline)&reactor.Closed != 0 {
			return false, errClosed
		}
	}
	return t.admitted, t.err
}

// shareTrial returns the account's trial for key, and starts one if the last has expired.
func (s *Server) shareTrial(a *account, key trialKey, login func(context.Context) (bool, error)) *trial {
	a.mu.Lock()
	defer a.mu.Unlock()
	t := a.trials[key]
	if !t.reusable(s.options().Auth.recheckInterval()) {
		t = s.startTrial(login)
		a.storeTrialLocked(key, t)
	}
	return t
}

func (a *account) storeTrialLocked(key trialKey, t *trial) {
	if a.trials == nil || len(a.trials) >= maxGreetings {
		a.trials = make(map[trialKey]*trial)
	}
	a.trials[key] = t
}

// recheckInterval is how long the result of a login to a server is reused.
func (o *Auth) recheckInterval() time.Duration {
	if o.Recheck <= 0 {
		return defaultRecheck
	}
	return o.Recheck
}

// loginTo returns a trial that opens a connection to node and closes it. A full server is no
// error: its limits apply to server connections, and clients share those that are open.
func (s *Server) loginTo(node int, login backend.Login) func(context.Context) (bool, error) {
	address := s.board.View().Nodes[node].Address
	login.Verify = s.watch.Verifier(node)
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

// recheckLogin returns the server's error if it refuses a new connection for this client.
func (s *session) recheckLogin(a *account) error {
	return s.withServing(func(node int) error {
		_, err := s.awaitTrial(s.srv.shareTrial(a, s.access.trialKey(), s.srv.loginTo(node, s.access.login)))
		return err
	})
}

func (a *access) trialKey() trialKey { return trialKey{a.fingerprint, a.login.Secret} }
