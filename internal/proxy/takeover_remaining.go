package proxy

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/pool"
)

// The code in this file runs in the old process of a take-over, while that process serves the
// clients that cannot be handed over, such as TLS clients.

// remainingPollInterval is the interval at which the old process examines its remaining clients.
const remainingPollInterval = 100 * time.Millisecond

// poolCheckIdleTime is an idle time after which client-side pools test a connection before they use
// it, so the proxy can close the connection without causing an error. HikariCP tests after half a
// second and pgxpool after one second; this value adds a margin.
const poolCheckIdleTime = 2 * time.Second

// idleTimeoutAfterTakeOver returns how long a client of the old process may be idle before it is disconnected, or
// 0 for no limit. The elapsed argument is the time since the take-over. The limit is lowered in the
// last tenth of take_over.keep_clients, so that few clients remain for the final shutdown, which
// may disconnect them at a moment when their pools would report an error.
func idleTimeoutAfterTakeOver(c config.TakeOver, elapsed time.Duration) time.Duration {
	switch {
	case elapsed >= c.KeepClients-c.KeepClients/10:
		return poolCheckIdleTime
	case c.KeepIdleClients == 0:
		return 0
	}
	return max(c.KeepIdleClients, poolCheckIdleTime)
}

// serveRemainingClients waits until neither this process nor the process that it took over from has
// clients, and then returns "". If it stops waiting early, it returns the reason.
func (s *newProcessConn) serveRemainingClients() (why string) {
	p, start := s.p, time.Now()
	ticker := time.NewTicker(remainingPollInterval)
	defer ticker.Stop()
	for p.server.Clients() > 0 || p.predecessor.isServing() {
		select {
		case <-ticker.C:
		case <-p.ctx.Done():
			return "this process is stopping"
		case <-s.shutdown:
			return "the new process is stopping"
		case <-s.done: // no write lease, cancel request or RESUME can arrive any more
			return "the connection to the new process was lost"
		}
		c, elapsed := p.currentConfig(), time.Since(start)
		// do not shut down during a pause, because the waiting statements would fail
		if elapsed >= c.TakeOver.KeepClients && !p.server.Barred() {
			return "take_over.keep_clients has expired"
		}
		if idle := idleTimeoutAfterTakeOver(c.TakeOver, elapsed); idle > 0 {
			p.server.CloseIdleClients(idle)
		}
		// close console sessions, because in the old process they neither show nor control the new
		// process
		if elapsed >= c.ShutdownGrace/2 {
			p.server.CloseConsoles()
		}
	}
	return ""
}

// reportClientCountsLoop sends the numbers of remaining clients to the new process whenever they change,
// until the connection ends. A disconnect is reported at once, because a client-side pool may
// immediately open a replacement connection, which must fit within the client limits.
func (s *newProcessConn) reportClientCountsLoop() {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var sent []byte
	for {
		text, _ := json.Marshal(s.p.server.RemainingClients()) // cannot fail for this type
		if !bytes.Equal(text, sent) {
			sent = text
			_ = s.link.Send(handover.Message{Kind: handover.KindClientCounts, Body: text}) // ignore the error: the receiving goroutine notices a broken connection
		}
		select {
		case <-ticker.C:
		case <-s.p.server.RemainingClientsChanged():
		case <-s.done:
			return
		}
	}
}

// reconfigureLoop runs the forwarded RELOAD and SET commands in order, until the connection to the
// new process ends. It has its own goroutine because these commands may wait for DNS, which must
// not delay the messages that renew the write lease.
func (s *newProcessConn) reconfigureLoop() {
	for {
		select {
		case command := <-s.reconfigurations:
			if assignment, isSet := strings.CutPrefix(command, commandSet); isSet {
				key, value, _ := strings.Cut(assignment, "=")
				if err := s.p.setConfigKey(key, value); err != nil {
					s.p.log.Error("could not apply SET in the old process of a take-over", "key", key, "error", err)
				}
			} else {
				_, _ = s.p.Reload() // Reload logs its own errors
			}
		case <-s.done:
			return
		}
	}
}

// replacedPoolIdleTime is how long the old process of a take-over keeps an idle server connection
// open, at most.
const replacedPoolIdleTime = 10 * time.Second

// configurePool applies the current configuration to the pool. After a take-over the old process
// keeps no spare server connections, because the new process needs their share of max_connections.
// The caller holds p.reload.mu.
func (p *Proxy) configurePool() {
	o := poolOptions(p.currentConfig().Config, p.log)
	if configured := o.LimitsOf; p.successor.Load() != nil {
		o.LimitsOf = func(database, user string) pool.Limits {
			l := configured(database, user)
			l.Min = 0
			if l.Idle == 0 || l.Idle > replacedPoolIdleTime {
				l.Idle = replacedPoolIdleTime
			}
			return l
		}
	}
	p.pool.Configure(o)
}
