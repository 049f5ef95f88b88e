package scripted_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

const (
	drainIdleTime = 2 * time.Second // for which a client must be idle in the first half of the grace period
	drainPoll     = 5 * time.Millisecond
	shuttingDown  = "FATAL 57P01"
)

func (p *proxy) shutDown() *call {
	return inBackground(p.t, func() error { p.server.Close(defaults.ShutdownGrace); return nil })
}

// TestDrain checks that a shutdown disconnects idle clients first and keeps serving busy ones.
func TestDrain(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		idle, unused, busy := p.connectAndRun("select 1"), p.connect(), p.connectAndRun("begin", write)
		closed := p.shutDown()
		for _, c := range []*client{idle, unused} {
			c.await().expect(shuttingDown, "EOF").after(drainIdleTime, drainPoll)
		}
		if _, err := p.cluster.Connect(t.Context(), p.addr); err == nil {
			t.Error("the proxy accepts new clients")
		}
		busy.run(write, "commit", "begin", "select 1", "commit", "select 1")
		busy.await().expect(shuttingDown, "EOF").after(drainIdleTime, drainPoll)
		closed.expect(nil, 2*drainIdleTime-moment, 4*drainPoll)
	})
}

// TestDrainUrgently checks that a client which is never idle for long is disconnected after half of the grace
// period, at the end of a transaction. As a control, a transaction that outlasts the grace period is lost.
func TestDrainUrgently(t *testing.T) {
	const thinking = 300 * time.Millisecond
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		busy, long, tooLong := p.connect(), p.connectAndRun("begin", write), p.connectAndRun("begin", write)
		begun, closed := time.Now(), p.shutDown()
		r := busy.query("begin")
		for ; r.succeeded(); r = busy.query("begin") {
			busy.run(write)
			sleep(thinking)
			busy.run("select 1", "commit")
		}
		r.expect(shuttingDown, "EOF").since(begun).after(defaults.ShutdownGrace/2, thinking)

		sleep(time.Until(begun.Add(defaults.ShutdownGrace - moment)))
		long.run(write, "select 1", "commit")
		long.await().expect(shuttingDown, "EOF").atOnce()

		closed.expect(nil, defaults.ShutdownGrace, drainPoll)
		p.stop()
		if r := tooLong.query("commit"); r.succeeded() {
			t.Errorf("after the grace period: %s", r.text)
		}
	})
}

// TestDrainPaused checks that a client waiting in a pause does not delay the shutdown.
func TestDrainPaused(t *testing.T) {
	withProxy(t, nil, func(t *testing.T, p *proxy) {
		c := p.connect()
		pgtest.Must(t, p.server.Pause(t.Context(), ""))
		c.send("select 1")
		sleep(limit)
		c.expectNothing()
		p.shutDown().expect(nil, 0, drainPoll)
		c.await().expect(shuttingDown, "EOF").after(limit, 0)
	})
}
