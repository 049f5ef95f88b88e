package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// maxBatchDelay limits how long a health check of the leader is postponed so that more waiting
// reads can share its result.
const maxBatchDelay = time.Millisecond

// sampleBatcher delays the leader's next health check (sample) so that more waiting reads share its
// result, as commit_delay does for WAL flushes. It does so only when the proxy or the leader is
// short of CPU time, which shows as samples that take longer than the fastest sample. The next
// sample is postponed by that extra time, but only until the expected number of reads is waiting.
// So a single client is never delayed, and no client is delayed on machines with spare CPU time.
type sampleBatcher struct {
	waiting int // number of reads that have arrived since the last health check began
	served  int // number of reads that were waiting when the last health check began
	// the number of reads to wait for: the reads that the last health check served, plus the reads
	// that were waiting when it ended
	expected int

	connOpenedAt topology.Instant // when the last sample's connection was opened
	fastest      time.Duration    // duration of the fastest health check on the current connection
	queueing     time.Duration    // moving average of how much longer health checks take than the fastest one
}

func (b *sampleBatcher) beginSample() { b.served, b.waiting = b.waiting, 0 }

func (b *sampleBatcher) endSample(connOpenedAt topology.Instant, took time.Duration) {
	b.expected = b.served + b.waiting
	if connOpenedAt != b.connOpenedAt || took < b.fastest {
		b.connOpenedAt, b.fastest = connOpenedAt, took
	}
	b.queueing += (min(took-b.fastest, 2*maxBatchDelay) - b.queueing) / 8
}

// delayBeforeNextSample returns the minimum time between the end of the last sample and the start of the next.
func (b *sampleBatcher) delayBeforeNextSample() time.Duration {
	if b.waiting >= b.expected {
		return 0
	}
	return min(b.queueing, maxBatchDelay)
}
