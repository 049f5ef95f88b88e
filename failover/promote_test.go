package failover

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A follower whose WAL ends in a partial record has been idle since the leader failed, so the
// promotion does not wait for its replay once more after the fence.
func TestReplayStoppedBeforeFence(t *testing.T) {
	const now, second = topology.Instant(time.Minute), topology.Instant(time.Second)
	in := &Input{Settings: Settings{Timeout: DefaultTimeout}, Now: now, Since: now}
	for name, c := range map[string]struct {
		node Node
		want bool
	}{
		"idle":              {Node{Still: now - second, Calm: now - second}, true},
		"replaying":         {Node{Still: now - second, Calm: now}, false},
		"just received WAL": {Node{Still: now, Calm: now - second}, false},
	} {
		if got := in.hasReplayStopped(&c.node); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
