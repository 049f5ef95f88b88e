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
	impolite  = 10          // failed proofs from an address in a minute: from then on answers wait
	remorse   = time.Minute // for as long as the count goes back
	hesitance = time.Second // is how long they wait
	maxBlamed = 10_000      // addresses that are counted
)

// failures counts failed proofs by where they come from.
type failures struct {
	mu sync.Mutex
	by boundedMap[netip.Addr, *blame]
}

type blame struct {
	count int
	since time.Time
}

// whence is what is blamed: of IPv6 a host has a whole network.
func whence(a netip.Addr) netip.Addr {
	if a.Is6() {
		p, _ := a.WithZone("").Prefix(64)
		return p.Addr()
	}
	return a
}

// blame counts a failure.
func (f *failures) blame(a netip.Addr) {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.by.get(whence(a))
	if b == nil || now.Sub(b.since) >= remorse {
		if f.by.isFull() { // evict expired counts before current ones
			f.by.deleteFunc(func(_ netip.Addr, b *blame) bool { return now.Sub(b.since) >= remorse })
		}
		b = &blame{since: now}
		f.by.set(whence(a), b)
	}
	b.count++
}

// many reports whether there were too many.
func (f *failures) many(a netip.Addr) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.by.get(whence(a))
	return b != nil && b.count >= impolite && time.Since(b.since) < remorse
}

// verdict is what comes of a proof; why is for the log. Who guesses passwords is to wait for
// the answer, whatever it is, or no answer would be one.
func (c *Attempt) verdict(right bool, why string) error {
	f := &c.auth.failures
	if !c.sameHost && f.many(c.from) {
		c.auth.env.Delayed.Add(1)
		c.client.Task.Sleep(hesitance)
	}
	if right {
		return nil
	}
	if !c.sameHost {
		f.blame(c.from)
	}
	return wrongPassword(c, why)
}

// wrongPassword is what PostgreSQL says whatever the reason is.
func wrongPassword(c *Attempt, why string) error {
	return refuse(sqlstate.InvalidPassword, `password authentication failed for user "`+c.key.user+`"`, why)
}

// LogRefusal tells the operator why a client was refused. Clients are told no more than
// PostgreSQL tells them.
func (c *Attempt) LogRefusal(err error) {
	var why string
	if r, ok := errors.AsType[*refusal](err); ok {
		why = r.why
	} else if told, ok := errors.AsType[*wire.Error](err); ok && strings.HasPrefix(told.Code, "28") {
		why = told.Message
	} else {
		return
	}
	c.auth.env.Refused.Add(1)
	c.auth.env.Log.Warn("login refused", "user", c.key.user, "database", c.Database, "client", c.Address(), "why", why)
}
