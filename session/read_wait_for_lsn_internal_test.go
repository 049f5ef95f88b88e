package session

import (
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestCommitRecordIsRecent checks that a commit counts as recent only for a short time, and only while its leader
// is still the leader.
func TestCommitRecordIsRecent(t *testing.T) {
	v := &topology.View{Leader: 0, History: lsn.History{Timeline: 2}}
	now := topology.Now()
	for name, c := range map[string]struct {
		timeline uint32
		sent     topology.Instant
		leader   int
		want     bool
	}{
		"just now":                 {2, now, 0, true},
		"a while ago":              {2, now - topology.Instant(minPromotionTime), 0, false},
		"of the leader before":     {1, now, 0, false},
		"the leader has just gone": {2, now, topology.NoLeader, false},
	} {
		v.Leader = c.leader
		write := commitRecord{position: lsn.Position{Timeline: c.timeline, LSN: 1}, sentAt: c.sent}
		if got := write.isRecent(v); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
