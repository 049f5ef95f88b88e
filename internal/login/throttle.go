package login

import (
	"errors"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

const (
	maxFailures           = 10          // failed password checks from one address after which responses are delayed
	failureWindow         = time.Minute // how long failed logins are counted, starting at the first failure
	failureDelay          = time.Second // the delay of each response to a throttled address
	maxThrottledAddresses = 10_000      // maximum number of addresses whose failures are counted
)

// throttle counts failed password checks by client address. It is safe for concurrent use.
type throttle struct {
	mu     sync.Mutex
	counts boundedMap[netip.Addr, *failureCount]
}

type failureCount struct {
	count int
	since time.Time
}

// throttleKey returns the address under which failures are counted. For IPv6 that is the /64
// network, because one host can use all of it.
func throttleKey(a netip.Addr) netip.Addr {
	if a.Is6() {
		p, _ := a.WithZone("").Prefix(64)
		return p.Addr()
	}
	return a
}

// recordFailure counts a failed password check from the address a.
func (t *throttle) recordFailure(a netip.Addr) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	entry := t.counts.get(throttleKey(a))
	if entry == nil || now.Sub(entry.since) >= failureWindow {
		if t.counts.isFull() { // evict expired counts before current ones
			t.counts.deleteFunc(func(_ netip.Addr, entry *failureCount) bool { return now.Sub(entry.since) >= failureWindow })
		}
		entry = &failureCount{since: now}
		t.counts.set(throttleKey(a), entry)
	}
	entry.count++
}

// hasTooManyFailures reports whether the address has had so many recent failed password checks
// (maxFailures within failureWindow) that its logins must be delayed.
func (t *throttle) hasTooManyFailures(a netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	entry := t.counts.get(throttleKey(a))
	return entry != nil && entry.count >= maxFailures && time.Since(entry.since) < failureWindow
}

// finishPasswordCheck returns nil if the password was correct. Otherwise it counts the failure
// and returns a refusal; the reason argument goes only to the log. A remote client whose address
// has had many failures is delayed in both cases, because the absence of a delay would reveal a
// correct guess.
func (at *Attempt) finishPasswordCheck(correct bool, reason string) error {
	t := &at.auth.throttle
	if !at.local && t.hasTooManyFailures(at.ip) {
		at.auth.env.Delayed.Add(1)
		at.client.Task.Sleep(failureDelay)
	}
	if correct {
		return nil
	}
	if !at.local {
		t.recordFailure(at.ip)
	}
	return wrongPasswordError(at, reason)
}

// wrongPasswordError returns the error that PostgreSQL reports for any failed password check.
// reason is only for the log.
func wrongPasswordError(at *Attempt, reason string) error {
	return newLoginRefusedError(sqlstate.InvalidPassword, `password authentication failed for user "`+at.key.user+`"`, reason)
}

// LogRefusedLogin logs and counts err if it is a refused login, and ignores other errors and nil. The
// log gets the real reason; the client is told no more than PostgreSQL would tell it.
func (at *Attempt) LogRefusedLogin(err error) {
	var reason string
	if r, ok := errors.AsType[*refusal](err); ok {
		reason = r.reason
	} else if clientErr, ok := errors.AsType[*wire.Error](err); ok && strings.HasPrefix(clientErr.Code, "28") {
		reason = clientErr.Message
	} else {
		return
	}
	at.auth.env.Refused.Add(1)
	at.auth.env.Log.Warn("login refused", "user", at.key.user, "database", at.Database, "client", at.Address(), "why", reason)
}
