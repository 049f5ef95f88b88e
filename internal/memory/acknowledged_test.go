package memory

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestAckedCommitsForgetOnlyLostWAL(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var a AckedCommits
		var now topology.Instant
		var inserted, surviving lsn.LSN
		v := &topology.View{Nodes: []topology.Node{{Position: lsn.Position{Timeline: 1}}}}
		sample := func(*rapid.T) { v.Nodes[0].Sampled, v.Nodes[0].Position.LSN = now, inserted }
		forget := func(*rapid.T) { a.ForgetLostWAL(v, func() topology.Instant { return now }) }
		t.Repeat(map[string]func(*rapid.T){
			"commit": func(t *rapid.T) {
				inserted += lsn.LSN(rapid.IntRange(1, 100).Draw(t, "bytes"))
				surviving = inserted
				a.RecordCommit(lsn.Position{Timeline: 1, LSN: inserted})
			},
			"crash": func(t *rapid.T) {
				inserted = lsn.LSN(rapid.IntRange(0, int(inserted)).Draw(t, "flushed"))
				surviving = min(surviving, inserted)
			},
			"sample": sample,
			"forget": forget,
			"": func(t *rapid.T) {
				now++
				if at, _ := a.Latest(); at.LSN < surviving {
					t.Fatalf("%v does not cover the commit at %v", at, surviving)
				}
			},
		})
		for range 2 {
			now++
			sample(t)
			forget(t)
		}
		if at, _ := a.Latest(); at.LSN > inserted {
			t.Fatalf("%v is beyond the leader's %v", at, inserted)
		}
	})
}

func TestAckedCommitsOutliveOtherServersPositions(t *testing.T) {
	for name, v := range map[string]*topology.View{
		"no leader":        {Leader: topology.NoLeader},
		"another timeline": {Nodes: []topology.Node{{Sampled: 9, Position: lsn.Position{Timeline: 2}}}},
		"restored":         {Nodes: []topology.Node{{Sampled: 9, Position: lsn.Position{Timeline: 1}, Regressed: true}}},
	} {
		var a AckedCommits
		a.RecordCommit(lsn.Position{Timeline: 1, LSN: 100})
		for range 2 {
			a.ForgetLostWAL(v, func() topology.Instant { return 1 })
		}
		if at, _ := a.Latest(); at.LSN != 100 {
			t.Errorf("%s: %v", name, at)
		}
	}
}
