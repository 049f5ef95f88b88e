// Package stats has the proxy's counters and histograms. What happens for every statement is counted by each event loop in its
// [Loop], and rarer events in [Counters], which all loops share.
package stats

import (
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/route"
)

// Loop holds the counters of one loop. Only that loop accesses them, so they need no atomic
// operations.
type Loop struct {
	Nodes                []Node            // indexed by node
	CommitLSNQueries     uint64            // LSN queries after commits
	ShortcutReads        uint64            // reads that the event loop served without starting a task
	Replays              map[string]uint64 // reads that a follower has refused, by SQLSTATE
	Fallbacks            [placement.FallbackCount][placement.WhyCount]uint64
	NonReads             [route.ReasonUtility + 1]uint64 // statements that ran on the leader because they are not provably reads
	FollowerWaits        Durations                       // durations of reads' waits for a follower to catch up
	FollowerWaitTimeouts uint64                          // waits for a follower that timed out

	databases map[string]*Traffic   // traffic by database; "" for clients that have not logged in
	advice    map[AdviceKey]*Advice // results of dry runs
	Queries   querystats.Table      // statistics per statement
}

// Node holds the counts of one node.
type Node struct {
	Reads  [placement.LevelCount][placement.WhyCount]uint64
	Writes uint64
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

// NotReadsByReason returns, for each reason that has occurred, how many statements ran on the
// leader because they could not be proven to be reads.
func (c *Loop) NotReadsByReason() (list []NotReads) {
	for reason, count := range c.NonReads {
		if count > 0 {
			list = append(list, NotReads{route.Reason(reason).String(), count})
		}
	}
	return list
}

// Add adds the counts of o, except for Queries.
func (c *Loop) Add(o *Loop) {
	for i := range o.Nodes {
		c.Nodes[i].Writes += o.Nodes[i].Writes
		for level := range o.Nodes[i].Reads {
			for why, n := range o.Nodes[i].Reads[level] {
				c.Nodes[i].Reads[level][why] += n
			}
		}
	}
	for i := range o.Fallbacks {
		for why, n := range o.Fallbacks[i] {
			c.Fallbacks[i][why] += n
		}
	}
	for reason, n := range o.NonReads {
		c.NonReads[reason] += n
	}
	for code, n := range o.Replays {
		c.Replays[code] += n
	}
	c.FollowerWaits.add(&o.FollowerWaits)
	c.FollowerWaitTimeouts += o.FollowerWaitTimeouts
	c.CommitLSNQueries += o.CommitLSNQueries
	c.ShortcutReads += o.ShortcutReads
	for name, t := range o.databases {
		c.TrafficFor(name).Add(t)
	}
	for key, a := range o.advice {
		c.AdviceFor(key).add(a)
	}
}

// NewLoop returns the counters for up to the given number of nodes.
func NewLoop(nodes int) Loop {
	return Loop{Nodes: make([]Node, nodes), Replays: make(map[string]uint64)}
}

// ReadsByReason lists the reads, and returns the sums of each node.
func (c *Loop) ReadsByReason() (list []Reads, reads, writes []uint64) {
	for i := range c.Nodes {
		n, sum := &c.Nodes[i], uint64(0)
		for level := range n.Reads {
			for why, count := range n.Reads[level] {
				if sum += count; count > 0 {
					list = append(list, Reads{i, placement.Level(level).String(), placement.Why(why).String(), count})
				}
			}
		}
		reads, writes = append(reads, sum), append(writes, n.Writes)
	}
	return list, reads, writes
}

// FallbacksByReason lists the fallbacks, and returns how many have allowed a stale read.
func (c *Loop) FallbacksByReason() (list []Fallbacks, stale uint64) {
	for to := range c.Fallbacks {
		for why, count := range c.Fallbacks[to] {
			if count > 0 {
				list = append(list, Fallbacks{placement.Fallback(to).String(), placement.Why(why).String(), count})
			}
		}
	}
	for _, count := range c.Fallbacks[placement.FallbackStale] {
		stale += count
	}
	return list, stale
}
