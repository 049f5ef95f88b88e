package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/route"
)

// loopCounts holds the counters of one loop. Only that loop accesses them, so they need no atomic
// operations.
type loopCounts struct {
	nodes                []nodeCounts // indexed by node
	commitLSNQueries     uint64       // LSN queries after commits
	shortcutReads        uint64       // reads that the event loop served without starting a task
	retriesBySQLState    [len(followerRefusalCodes)]uint64
	fallbacks            [placement.FallbackCount][placement.WhyCount]uint64
	nonReads             [route.ReasonUtility + 1]uint64 // statements that ran on the leader because they are not provably reads
	followerWaits        Durations                       // durations of reads' waits for a follower to catch up
	followerWaitTimeouts uint64                          // waits for a follower that timed out

	databases map[string]*Traffic         // traffic by database; "" for clients that have not logged in
	advice    map[dryRunResultKey]*Advice // results of dry runs
	queries   querystats.Table            // statistics per statement; only Server.Queries sums this field over the event loops
}

type nodeCounts struct {
	reads  [placement.LevelCount][placement.WhyCount]uint64
	writes uint64
}

// countStatements adds a batch's statements to the statistics, if the batch did not go through read
// routing.
func (s *session) countStatements(b *batch, why placement.Why) {
	counts := &s.loopState.counts
	counts.nodes[s.serverConn.Node].reads[s.policy.Level][why] += b.numReads + b.numLeaderReads
	if s.onLeader && s.cycle.hasBind && b.class.Kind == route.Write {
		counts.nonReads[b.class.Reason]++
	}
}

// WaitBounds are the inclusive upper bounds of the buckets of a [Durations] histogram.
var WaitBounds = [...]time.Duration{
	100 * time.Microsecond, 200 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2 * time.Millisecond, 5 * time.Millisecond,
	10 * time.Millisecond, 20 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 200 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2 * time.Second, 5 * time.Second, 10 * time.Second, 30 * time.Second, time.Minute,
}

// Durations is a histogram of durations.
type Durations struct {
	By    [len(WaitBounds) + 1]uint64 // count per bucket of WaitBounds, not cumulative; the last bucket is unbounded
	Total time.Duration
}

func (d *Durations) observe(took time.Duration) {
	i := 0
	for i < len(WaitBounds) && took > WaitBounds[i] {
		i++
	}
	d.By[i]++
	d.Total += took
}

func (d *Durations) add(o *Durations) {
	for i, n := range o.By {
		d.By[i] += n
	}
	d.Total += o.Total
}

func (d *Durations) subtract(o *Durations) {
	for i, n := range o.By {
		d.By[i] -= n
	}
	d.Total -= o.Total
}

// Count returns the total number of observations.
func (d *Durations) Count() (all uint64) {
	for _, n := range d.By {
		all += n
	}
	return all
}

// Reads is the number of reads for one node, consistency level and routing reason.
type Reads struct {
	Node       int
	Level, Why string
	Count      uint64
}

// Fallbacks is the number of reads that no follower could serve, for one fallback action and
// reason.
type Fallbacks struct {
	To, Why string
	Count   uint64
}

// NotReads is the number of statements that ran on the leader because they are not provably reads,
// for one reason.
type NotReads struct {
	Reason string
	Count  uint64
}

// nonReadsByReason returns, for each reason that has occurred, how many statements ran on the
// leader because they could not be proven to be reads.
func (c *loopCounts) nonReadsByReason() (list []NotReads) {
	for reason, count := range c.nonReads {
		if count > 0 {
			list = append(list, NotReads{route.Reason(reason).String(), count})
		}
	}
	return list
}

// sumLoopCounts returns the sum of the counters of all event loops. It waits for every event loop,
// so it must not be called from an event loop.
func (s *Server) sumLoopCounts() loopCounts {
	all := loopCounts{nodes: make([]nodeCounts, maxNodes)}
	for _, ls := range s.loops {
		if !ls.loop.Call(func() { all.add(&ls.counts) }) { // the loop has stopped, so its counters can be read directly
			all.add(&ls.counts)
		}
	}
	all.nodes = all.nodes[:len(s.board.View().Nodes)]
	return all
}

func (c *loopCounts) add(o *loopCounts) {
	for i := range o.nodes {
		c.nodes[i].writes += o.nodes[i].writes
		for level := range o.nodes[i].reads {
			for why, n := range o.nodes[i].reads[level] {
				c.nodes[i].reads[level][why] += n
			}
		}
	}
	for i := range o.fallbacks {
		for why, n := range o.fallbacks[i] {
			c.fallbacks[i][why] += n
		}
	}
	for reason, n := range o.nonReads {
		c.nonReads[reason] += n
	}
	for i, n := range o.retriesBySQLState {
		c.retriesBySQLState[i] += n
	}
	c.followerWaits.add(&o.followerWaits)
	c.followerWaitTimeouts += o.followerWaitTimeouts
	c.commitLSNQueries += o.commitLSNQueries
	c.shortcutReads += o.shortcutReads
	for name, t := range o.databases {
		c.trafficFor(name).add(t)
	}
	for key, a := range o.advice {
		c.dryRunResultFor(key).add(a)
	}
}

// fillStat sets the fields of st that come from the per-loop counters.
func (c *loopCounts) fillStat(st *Stat) {
	for i := range c.nodes {
		n, sum := &c.nodes[i], uint64(0)
		for level := range n.reads {
			for why, count := range n.reads[level] {
				if sum += count; count > 0 {
					st.ReadsBy = append(st.ReadsBy, Reads{i, placement.Level(level).String(), placement.Why(why).String(), count})
				}
			}
		}
		st.Reads, st.Writes = append(st.Reads, sum), append(st.Writes, n.writes)
	}
	for to := range c.fallbacks {
		for why, count := range c.fallbacks[to] {
			if count > 0 {
				st.Fallbacks = append(st.Fallbacks, Fallbacks{placement.Fallback(to).String(), placement.Why(why).String(), count})
			}
		}
	}
	for _, count := range c.fallbacks[placement.FallbackStale] {
		st.StaleAllowed += count
	}
	st.Replays = make(map[string]uint64)
	for i, count := range c.retriesBySQLState {
		st.Replays[followerRefusalCodes[i]] = count
	}
	st.Shortcuts = c.shortcutReads
	st.Waits, st.WaitTimes = c.followerWaits.Count(), c.followerWaits.By[:]
	st.Waited, st.WaitsSpent, st.Probes = c.followerWaits.Total, c.followerWaitTimeouts, c.commitLSNQueries
}
