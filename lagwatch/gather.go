package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// maxGatherPause limits how long a sample of the leader is postponed so that more reads share it.
const maxGatherPause = time.Millisecond

// gathering makes more reads share a sample (Need.Next) when the proxy or the leader is short of CPU time, as
// commit_delay does for flushes. A shortage shows as samples that take longer than the fastest one. The next
// sample is then postponed by that difference, but only until as many reads wait as did at the end of the last
// one. So a single client is never delayed, and neither is anybody on machines that have time to spare.
type gathering struct {
	waiting  int // reads that have arrived since the last sample began
	served   int // reads that waited when it began
	expected int // both together, when it ended

	link     topology.Instant // when the last sample's link was opened
	fastest  time.Duration    // of the samples on that link
	queueing time.Duration    // moving average of how much longer they take
}

func (g *gathering) beginSample() { g.served, g.waiting = g.waiting, 0 }

func (g *gathering) endSample(link topology.Instant, took time.Duration) {
	g.expected = g.served + g.waiting
	if link != g.link || took < g.fastest {
		g.link, g.fastest = link, took
	}
	g.queueing += (min(took-g.fastest, 2*maxGatherPause) - g.queueing) / 8
}

// pause returns how long after the last sample the next one may begin.
func (g *gathering) pause() time.Duration {
	if g.waiting >= g.expected {
		return 0
	}
	return min(g.queueing, maxGatherPause)
}
