package lagwatch

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// sampleStreaming applies a sample of a follower that has just received WAL up to l from host.
func (c *fakeCluster) sampleStreaming(id int, host string, l lsn.LSN) {
	c.applySample(id, sample{
		position: lsn.Position{Timeline: 1, LSN: l}, received: l, timelineFromReceiver: true, hasWALSource: true,
		upstream: upstreamReport{host: host, port: "5432", end: l, at: c.now},
	})
}

func (c *fakeCluster) failNodeWith(id int, f failure) {
	c.board.Update(func(v *topology.View) { c.builder.applyFailure(v, id, f) })
}

// TestLagWhileLeaderIsUnobserved checks the followers' states 5 and 20 seconds after the last
// sample of the leader, with a limit of 10 seconds.
func TestLagWhileLeaderIsUnobserved(t *testing.T) {
	silent, refused := failure{silentAt: ms}, failure{refusedAt: ms}
	cutOff := func(c *fakeCluster) { c.failNodeWith(0, silent) }
	stop := func(c *fakeCluster) { c.failNodeWith(0, refused) }
	fence := func(c *fakeCluster) {
		cutOff(c)
		c.board.Update(func(v *topology.View) { c.builder.applyLeaderDecision(v, Ruling{Epoch: 2, Timeline: 1}) })
	}
	for _, x := range []struct {
		name     string
		fault    func(*fakeCluster)
		upstream string // the host from which node 1 keeps receiving WAL
		alone    bool   // node 1 is silent too
		want     string
	}{
		{name: "cut off", fault: cutOff, want: "no leader: down lagging lagging"},
		{name: "one follower streams", fault: cutOff, upstream: "n0", want: "no leader: down usable lagging"},
		{name: "cascading follower", fault: cutOff, upstream: "n2", want: "no leader: down lagging lagging"},
		{name: "stopped", fault: stop, want: "no leader: down usable usable"},
		{name: "starting", fault: func(c *fakeCluster) { c.failNodeWith(0, failure{rejecting: true}) }, want: "no leader: rejecting usable usable"},
		{name: "restarted as a follower", fault: func(c *fakeCluster) { c.sampleFollower(0, 1, 100) }, want: "no leader: usable usable usable"},
		{name: "refused by a firewall", fault: stop, upstream: "n0", want: "no leader: down usable lagging"},
		{name: "stopped, and a follower may be promoted", fault: stop, alone: true, want: "no leader: down down lagging"},
		{name: "fenced", fault: fence, want: "no leader: down usable usable"},
		{name: "fenced, and a follower may be promoted", fault: fence, alone: true, want: "no leader: down down lagging"},
		{name: "login refused", fault: func(*fakeCluster) {}, want: "leader 0: usable lagging lagging"},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := newFakeCluster(t, 3, lagLimits{time: 10 * time.Second, leaderTimeout: 2 * time.Second})
			for range 2 {
				c.sampleLeader(0, 1, 100)
				c.sampleFollower(1, 1, 100)
				c.sampleFollower(2, 1, 100)
			}
			lastSample, end := c.board.View().Nodes[0].Sampled, lsn.LSN(100)
			x.fault(c)
			for second := 1; second <= 20; second++ {
				c.now += 1000 * ms
				switch {
				case x.alone:
					c.failNodeWith(1, silent)
				case x.upstream != "":
					end += 10
					c.sampleStreaming(1, x.upstream, end)
				default:
					c.sampleStreaming(1, "", 100)
				}
				c.sampleStreaming(2, "", 100)
				if n := c.board.View().Nodes[2]; second == 5 && (n.State != topology.Usable || (n.Lag >= 5*time.Second) != strings.HasSuffix(x.want, "lagging")) {
					t.Errorf("after 5 s the follower is %v with a lag of %v", n.State, n.Lag)
				}
			}
			c.expectView(x.want)
			for _, n := range c.board.View().Nodes[1:] {
				if n.Fresh > lastSample {
					t.Errorf("node %d counts as fresh after the leader's last sample", n.ID)
				}
				if n.State == topology.Lagging && (n.Lag < 20*time.Second || n.LagAssumed != (x.upstream != "n0")) {
					t.Errorf("node %d has a lag of %v, assumed: %v", n.ID, n.Lag, n.LagAssumed)
				}
			}

			c.board.Update(func(v *topology.View) {
				c.builder.applyLeaderDecision(v, Ruling{Epoch: 3, Leader: "n0:5432", Timeline: 1})
			})
			c.sampleLeader(0, 1, end)
			c.sampleStreaming(1, "", end)
			c.sampleStreaming(2, "", end)
			c.expectView("leader 0: usable usable usable")
		})
	}
}

// Logins depend on LagAssumed, so news of the leader must not clear it before the follower is usable again.
func TestLagStaysAssumedDuringTheStablePeriod(t *testing.T) {
	c := newFakeCluster(t, 2, lagLimits{time: 10 * time.Second, leaderTimeout: 2 * time.Second, stablePeriod: time.Second})
	for range 2 {
		c.sampleLeader(0, 1, 100)
		c.sampleFollower(1, 1, 100)
	}
	c.failNodeWith(0, failure{silentAt: ms})
	c.now += 20_000 * ms
	for _, upstream := range []string{"", "n0"} {
		c.sampleStreaming(1, upstream, 110)
		if n := c.board.View().Nodes[1]; n.State != topology.Lagging || !n.LagAssumed {
			t.Errorf("streaming from %q: the follower is %v, assumed: %v", upstream, n.State, n.LagAssumed)
		}
	}
}

func TestParseUpstreamReport(t *testing.T) {
	const begun = 5000 * ms
	row := func(message, age, raised string) []string {
		return []string{"n0", "5432", "0/64", message, age, raised}
	}
	previous := upstreamReport{end: 0x64, message: "first"}
	for _, x := range []struct {
		name     string
		row      []string
		previous upstreamReport
		want     topology.Instant
	}{
		{"WAL data", row("first", "0.250000", "t"), upstreamReport{}, 4750 * ms},
		{"one keepalive", row("first", "0.25", "f"), upstreamReport{}, 0},
		{"the same keepalive", row("first", "0.5", "f"), previous, 0},
		{"a second keepalive", row("second", "1", "f"), previous, 4000 * ms},
		{"the clock was set back", row("first", "-3", "t"), previous, 0},
		{"no privilege", []string{"", "", "", "", "", ""}, previous, 0},
		{"no receiver", nil, previous, 0},
	} {
		if got := parseUpstreamReport(x.row, begun, x.previous).at; got != x.want {
			t.Errorf("%s: the report is as of %v, want %v", x.name, got, x.want)
		}
	}
}

func FuzzParseUpstreamReport(f *testing.F) {
	f.Add("0/64", "0.25", "t")
	f.Fuzz(func(t *testing.T, end, age, raised string) {
		if r := parseUpstreamReport([]string{"n0", "5432", end, "", age, raised}, ms, upstreamReport{}); r.at < 0 || r.at > ms {
			t.Errorf("a report as of %v from a query at %v", r.at, ms)
		}
	})
}
