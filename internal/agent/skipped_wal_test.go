package agent

import (
	"encoding/json"
	"testing"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestCoordinatorStoresAMissingCheckpoint(t *testing.T) {
	s := startSite(t, failover.Promote)
	a := s.startAgent(1, 1)
	must(t, s.nodes[1].Set(t.Context(), "checkpoint_timeout", "1h"))
	must(t, s.nodes[1].Set(t.Context(), "bgwriter_lru_maxpages", "0"))
	// These pages make the first checkpoint slow.
	eventually(t, "the table is filled", func() bool {
		return s.succeeds(0, "CREATE TABLE IF NOT EXISTS filler WITH (fillfactor = 10) AS SELECT generate_series(1, 10000)")
	})
	eventually(t, "the follower has it", func() bool { return s.succeeds(1, "SELECT FROM filler LIMIT 1") })
	must(t, s.nodes[0].Stop(pgcluster.Immediate))
	stores := func(timeline uint32) func() bool {
		return func() bool {
			var stored failover.StoredSync
			return json.Unmarshal(s.election.State().SyncSet, &stored) == nil && stored.NoCheckpointOn[s.nodes[1].Addr()] == timeline
		}
	}
	eventually(t, "the agent's report is stored", stores(2))
	a.stop()
	eventually(t, "a checkpoint ends", func() bool { return s.succeeds(1, "CHECKPOINT") })
	eventually(t, "the coordinator notices it without the agent", stores(0))
}
