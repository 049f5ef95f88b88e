package agent

import (
	"encoding/json"
	"testing"

	"github.com/lsnproxy/lsnproxy/failover"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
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

func TestMissingCheckpointOutlastsAChangeOfAddress(t *testing.T) {
	data := t.TempDir()
	must(t, writeStandbySignal(data, []byte(`{"comment":"`+guardComment+`","node":"old:5432","timeout":1,"led":2,"no_checkpoint_on":2}`), true))
	g, ok := readGuard(data, "new:5432")
	if ok || g.Led != 0 || g.NoCheckpointOn != 2 {
		t.Fatalf("got %+v, %t", g, ok)
	}
	must(t, clearPromotionRecord(data, g))
	if g, _ = readGuard(data, "new:5432"); g.NoCheckpointOn != 0 {
		t.Error("the record was not cleared")
	}
}

func TestVerdictOnSkippedWALLastsAsLongAsTheRecord(t *testing.T) {
	for _, verdict := range []rejoiner.SkipVerdict{rejoiner.MayHaveSkipped, rejoiner.CannotSkip} {
		r := (&agent{Options: Options{Data: t.TempDir()}}).newRepairer()
		r.skipVerdict = verdict
		for i, record := range []uint32{2, 2, 0, 3} {
			s := &r.situation
			s.guard.NoCheckpointOn = record
			r.updateSkippedWAL(t.Context())
			if s.skippedWAL != (record == 2 && verdict == rejoiner.MayHaveSkipped) || s.cannotSkipWAL != (record == 2 && verdict == rejoiner.CannotSkip) {
				t.Errorf("verdict %d, step %d: skipped = %t, cannot skip = %t", verdict, i, s.skippedWAL, s.cannotSkipWAL)
			}
		}
	}
}
