package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// maxBatchDelay limits how long a sample of the leader is postponed so that more reads share it.
const maxBatchDelay = time.Millisecond

// sampleBatcher makes more reads share a sample (Need.Next) when the proxy or the leader is short of CPU time, as
// commit_delay does for flushes. A shortage shows as samples that take longer than the fastest one. The next
// sample is then postponed by that difference, but only until as many reads wait as did at the end of the last
// one. So a single client is never delayed, and neither is anybody on machines that have time to spare.
type sampleBatcher struct {
	waiting  int // reads that have arrived since the last sample began
	served   int // reads that waited when it began
	expected int // both together, when it ended

	connOpenedAt topology.Instant // when the last sample's link was opened
	fastest      time.Duration    // of the samples on that link
	queueing     time.Duration    // moving average of how much longer they take
}

func (b *sampleBatcher) beginSample() { b.served, b.waiting = b.waiting, 0 }

func (b *sampleBatcher) endSample(connOpenedAt topology.Instant, took time.Duration) {
	b.expected = b.served + b.waiting
	if connOpenedAt != b.connOpenedAt || took < b.fastest {
		b.connOpenedAt, b.fastest = connOpenedAt, took
	}
	b.queueing += (min(took-b.fastest, 2*maxBatchDelay) - b.queueing) / 8
}

// delay returns how long after the last sample the next one may begin.
func (b *sampleBatcher) delay() time.Duration {
	if b.waiting >= b.expected {
		return 0
	}
	return min(b.queueing, maxBatchDelay)
}
