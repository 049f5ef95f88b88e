package proxy

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/session"
)

// While the old process has clients, what an operator tells the new one about all of them counts there,
// too: servers are restarted in a pause, which who is left behind must not notice either.

// What can be ordered; a database's name follows.
const (
	orderPause     = "PAUSE "
	orderSuspend   = "SUSPEND "
	orderResume    = "RESUME "
	orderKill      = "KILL "
	orderReconnect = "RECONNECT "
)

// orders are those that the old process has not carried out yet.
type orders struct {
	mu      sync.Mutex
	waiting map[string]chan error
}

// begin returns where the outcome of an order comes.
func (o *orders) begin(order string) <-chan error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.waiting == nil {
		o.waiting = make(map[string]chan error)
	}
	outcome := make(chan error, 1)
	o.waiting[order] = outcome
	return outcome
}

func (o *orders) end(order string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if outcome := o.waiting[order]; outcome != nil {
		outcome <- err // has room
		delete(o.waiting, order)
	}
}

// order has the old process do something, if there is one.
func (b *predecessor) order(order string) {
	if b.serves() {
		_ = b.link.Send(handover.Message{Kind: handover.KindCommand, Body: []byte(order)}) // an error is that it has ended
	}
}

// resume ends what hold has begun.
func (b *predecessor) resume(database string) {
	if b != nil {
		b.order(orderResume + database)
		b.orders.end(orderPause+database, session.ErrResumed)
		if database == "" {
			b.orders.end(orderSuspend, session.ErrResumed)
		}
	}
}

// hold has clients wait, here and in the old process, as PAUSE and SUSPEND do. What it returns waits until
// nothing runs in either; if ctx ends before, or another order ends the pause, nobody is held any more.
func (g gate) hold(order string) (await func(ctx context.Context) error) {
	b, database := g.p.before, strings.TrimPrefix(order, orderPause)
	here := func(ctx context.Context) error {
		defer time.AfterFunc(pauseLate, func() { g.tellHolders(database) }).Stop()
		return g.p.server.AwaitPause(ctx, database)
	}
	if order == orderSuspend {
		database, here = "", g.p.server.AwaitSuspend
		g.p.server.BeginSuspend()
	} else {
		g.p.server.BeginPause(database)
	}
	if !b.serves() {
		return here
	}
	there := b.orders.begin(order)
	b.order(order)
	return func(ctx context.Context) error {
		err := here(ctx)
		if err == nil {
			select {
			case err = <-there:
			case <-b.ended:
			case <-ctx.Done():
				err = ctx.Err()
				g.p.server.Resume(database)
			}
		}
		if err != nil {
			b.resume(database)
		}
		return err
	}
}

// obey carries out an order of the process that serves now. The next one may end it.
func (s *successor) obey(order string) {
	g := gate{s.p}
	command, database, _ := strings.Cut(order, " ")
	switch command + " " {
	case orderPause, orderSuspend:
		await := g.hold(order)
		s.p.working.Go(func() { // ends with the proxy at the latest
			if await(s.p.ctx) == nil {
				_ = s.link.Send(handover.Message{Kind: handover.KindCommandDone, Body: []byte(order)})
			}
		})
	case orderResume:
		g.Resume(database)
	case orderKill:
		g.Kill(database)
	case orderReconnect:
		g.Reconnect(database)
	}
}
