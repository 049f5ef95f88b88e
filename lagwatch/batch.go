package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// maxBatchDelay limits how long a health check of the leader is postponed so that more waiting
// reads can share its result.
const maxBatchDelay = time.Millisecond

// sampleBatcher makes more reads share one sample (Need.Next) when the proxy or the leader is short
// of CPU time, as commit_delay does for WAL flushes. A shortage shows as samples that take longer
// than the fastest one. The next sample is postponed by that difference, but only until as many
// reads are waiting as at the end of the last sample. So a single client is never delayed, and no
// client is delayed on machines with spare CPU time.
type sampleBatcher struct {
	waiting  int // reads that have arrived since the last sample began
	served   int // reads that were waiting when the last sample began
	expected int // the number of reads to wait for: those that the last sample served plus those waiting when it ended

	connOpenedAt topology.Instant // when the last sample's connection was opened
	fastest      time.Duration    // duration of the fastest sample on that connection
	queueing     time.Duration    // moving average of how much longer samples take than the fastest one
}

func (b *sampleBatcher) beginSample() { b.served, b.waiting = b.waiting, 0 }

func (b *sampleBatcher) endSample(connOpenedAt topology.Instant, took time.Duration) {
	b.expected = b.served + b.waiting
	if connOpenedAt != b.connOpenedAt || took < b.fastest {
		b.connOpenedAt, b.fastest = connOpenedAt, took
	}
	b.queueing += (min(took-b.fastest, 2*maxBatchDelay) - b.queueing) / 8
}

// delay returns the minimum time between the end of the last sample and the start of the next.
func (b *sampleBatcher) delay() time.Duration {
	if b.waiting >= b.expected {
		return 0
	}
	return min(b.queueing, maxBatchDelay)
}
