package lagwatch

import (
	"cmp"

	"github.com/lsnproxy/lsnproxy/topology"
)

// suspension is the period in which a running leader is not used (topology.View.LeaderSuspended), because a rival is about
// to replace it. Sessions may have acknowledged a commit since the sample that led to that decision, so it is made again.
// The zero value means that the leader is not suspended.
type suspension struct {
	since        topology.Instant
	leaderSample topology.Instant // when the leader's last sample before the suspension began
}

// suspendLeader begins or continues a suspension, and reports whether the rival must wait for its end. The argument earlier
// is the suspension of the previous View. With a leader record, the write lease has this job.
func (b *viewBuilder) suspendLeader(v *topology.View, leader, rival *nodeRecord, earlier suspension) bool {
	s := cmp.Or(earlier, suspension{since: max(leader.begun, rival.begun), leaderSample: leader.begun})
	canKeep := b.ruling == nil && v.History.Timeline != 0 && leader.up && !rival.leadsForPeer
	// The leader's next sample may have been running already, so only the one after that covers every commit.
	// A leader that refuses logins has no more samples.
	if !canKeep || leader.earlierBegun > s.leaderSample || rival.begun.Since(s.since) >= restartGrace {
		b.suspension = suspension{}
		return false
	}
	b.suspension = s
	return true
}
