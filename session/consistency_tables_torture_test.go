//go:build torture

package session_test

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

var (
	tablesTime = flag.Duration("tables.time", 2*time.Minute, "duration of each part of TestTortureTables")
	tablesSeed = flag.Uint64("tables.seed", 0, "seed of the clients of TestTortureTables; 0: random")
)

// TestTortureTables runs the workload with several tables under random faults and two
// failovers. Levels also run separately, because the reads of one level make a proxy
// sample the servers, which could hide a defect in another level.
func TestTortureTables(t *testing.T) {
	for _, stream := range []bool{true, false} {
		suffix := map[bool]string{false: "-without-stream"}[stream]
		t.Run("all"+suffix, func(t *testing.T) { tortureTables(t, tableLevels, 4, 3, stream) })
		t.Run("joining-proxy"+suffix, func(t *testing.T) { tortureJoiningProxy(t, stream) })
	}
	t.Run("one-proxy", func(t *testing.T) { tortureTables(t, tableLevels[:1], 16, 1, true) })
	for i, level := range tableLevels {
		if level.perTable {
			t.Run(level.name, func(t *testing.T) { tortureTables(t, tableLevels[i:i+1], 16, 3, true) })
		}
	}
}

// minLaggingReads is how many reads of a level must rely on freshness per table.
func minLaggingReads(stream bool) int {
	if !stream {
		return 0
	}
	return int(*tablesTime / (4 * time.Second))
}

func tortureTables(t *testing.T, levels []tableLevel, clients, proxies int, stream bool) {
	const failovers = 2
	var links []*pgcluster.Link
	c := startTableCluster(t, 1+failovers, proxies, func(s *settings) {
		s.session.WALStream = stream
		for i, address := range s.addresses {
			link, err := pgcluster.NewLink(address)
			pgtest.Must(t, err)
			t.Cleanup(link.Close)
			links, s.addresses[i] = append(links, link), link.Addr()
		}
	})
	o := c.options(levels, clients)
	o.Seed, o.Duration, o.DDLInterval = *tablesSeed, *tablesTime, 2*time.Second
	o.InjectFaults = func(ctx context.Context, sleep func(time.Duration)) error {
		// The faults take time too, so the failovers are further apart than a sixth of the run.
		for slept := time.Duration(0); ; {
			pause := randomDuration(2 * time.Second)
			if sleep(pause); ctx.Err() != nil {
				return nil
			}
			var err error
			if slept += pause; slept > o.Duration/6 && c.faults["failover"] < failovers {
				slept, err = 0, c.failOver(ctx)
			} else {
				err = c.injectFault(ctx, links[rand.IntN(len(links))])
			}
			if err != nil {
				return err
			}
		}
	}
	c.check(c.run(o), levels, minLaggingReads(stream))
	if n := c.faults["failover"]; n < failovers {
		t.Errorf("only %d failovers happened", n)
	}
}

// tortureJoiningProxy repeatedly starts a second proxy while the first one believes
// that it is alone, and sends half of the sessions to it at once.
func tortureJoiningProxy(t *testing.T, stream bool) {
	configure := func(s *settings) { s.session.WALStream = stream }
	c := startTableCluster(t, 1, 1, configure)
	first := c.proxies[0]
	link, err := pgcluster.NewLink(first.addr)
	pgtest.Must(t, err)
	t.Cleanup(link.Close)
	o := c.options(tableLevels[:1], 16)
	o.Seed, o.Duration, o.Addresses = *tablesSeed, *tablesTime, []string{first.addr, link.Addr()}
	o.InjectFaults = func(ctx context.Context, _ func(time.Duration)) error {
		for ; ctx.Err() == nil; sleepContext(ctx, randomDuration(time.Second)) {
			if first.board.View().AloneUntil == 0 {
				continue
			}
			c.faults["proxy joined"]++
			t.Run("second", func(t *testing.T) { // the proxy stops when the subtest ends
				link.Lead(c.startProxy(t, configure).addr)
				link.Reset()
				sleepContext(ctx, time.Second+randomDuration(time.Second))
				link.Lead(first.addr)
				link.Reset()
			})
		}
		return nil
	}
	c.check(c.run(o), tableLevels[:1], minLaggingReads(stream))
	if c.faults["proxy joined"] == 0 {
		t.Error("the first proxy was never alone")
	}
}

// injectFault causes one random fault and ends it. link is between a proxy and a server.
func (c *tableCluster) injectFault(ctx context.Context, link *pgcluster.Link) error {
	always := context.WithoutCancel(ctx)
	followers := c.runningFollowers()
	follower := followers[rand.IntN(len(followers))]
	switch n := rand.IntN(8); n {
	case 0:
		c.faults["replay paused"]++
		err := follower.PauseReplay(always)
		sleepContext(ctx, randomDuration(500*time.Millisecond))
		return errors.Join(err, follower.ResumeReplay(always))
	case 1:
		c.faults["follower far behind"]++
		err := follower.SetApplyDelay(always, tableApplyDelay+randomDuration(time.Second))
		sleepContext(ctx, randomDuration(2*time.Second))
		return errors.Join(err, follower.SetApplyDelay(always, tableApplyDelay))
	case 2:
		c.faults["follower killed"]++
		return errors.Join(follower.Kill(), follower.Start(always))
	case 3:
		c.faults["slow link"]++
		link.SetDelay(randomDuration(20 * time.Millisecond))
		sleepContext(ctx, randomDuration(2*time.Second))
		return link.Heal()
	case 4:
		c.faults["link reset"]++
		link.Reset()
		return nil
	default:
		return c.interruptStream(ctx, randomDuration(time.Second), n == 5)
	}
}
