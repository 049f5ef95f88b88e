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
	maxFailures           = 10          // failed proofs from an address in a minute: from then on answers wait
	failureWindow         = time.Minute // for as long as the count goes back
	failureDelay          = time.Second // is how long they wait
	maxThrottledAddresses = 10_000      // addresses that are counted
)

// throttle counts failed proofs by where they come from.
type throttle struct {
	mu     sync.Mutex
	counts boundedMap[netip.Addr, *failureCount]
}

type failureCount struct {
	count int
	since time.Time
}

// throttleKey is what is blamed: of IPv6 a host has a whole network.
func throttleKey(a netip.Addr) netip.Addr {
	if a.Is6() {
		p, _ := a.WithZone("").Prefix(64)
		return p.Addr()
	}
	return a
}

// recordFailure counts a failure.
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

// exceedsLimit reports whether there were too many.
func (t *throttle) exceedsLimit(a netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	entry := t.counts.get(throttleKey(a))
	return entry != nil && entry.count >= maxFailures && time.Since(entry.since) < failureWindow
}

// concludePasswordCheck is what comes of a proof; why is for the log. Who guesses passwords is to wait for
// the answer, whatever it is, or no answer would be one.
func (at *Attempt) concludePasswordCheck(correct bool, reason string) error {
	t := &at.auth.throttle
	if !at.local && t.exceedsLimit(at.ip) {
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

// wrongPasswordError is what PostgreSQL says whatever the reason is.
func wrongPasswordError(at *Attempt, reason string) error {
	return newRefusal(sqlstate.InvalidPassword, `password authentication failed for user "`+at.key.user+`"`, reason)
}

// LogRefusal tells the operator why a client was refused. Clients are told no more than
// PostgreSQL tells them.
func (at *Attempt) LogRefusal(err error) {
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
