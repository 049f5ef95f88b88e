package session

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// TestCommitAckDelayBackoff checks that a writer loses only about 1% of its time if followers are never in
// time, and that one success enables the delay again.
func TestCommitAckDelayBackoff(t *testing.T) {
	const minute, limit, commit = topology.Instant(time.Minute), topology.Instant(defaultCommitAckDelay), topology.Instant(time.Millisecond)
	var r commitDelayState
	var now, held topology.Instant
	for ; now < minute; now += commit {
		if r.lastReadAt.Store(int64(now)); r.shouldDelayCommitAck(now) {
			r.recordResult(false, now, now+limit)
			now, held = now+limit, held+limit
		}
	}
	if held < minute/200 || held > minute/50 {
		t.Errorf("commits were held back for %v of a minute", time.Duration(held))
	}
	if r.recordResult(true, now, now); !r.shouldDelayCommitAck(now) {
		t.Error("a follower was in time, and the next commit is not held back")
	}
}
