package lagwatch

import (
	"cmp"
	"slices"

	"github.com/lsnproxy/lsnproxy/topology"
)

// contest says whether a proxy has started beside a leader and a rival, while nothing shows which of them
// has the clients' commits. The proxy then writes to neither.
type contest uint8

const (
	noContest contest = iota
	// briefContest is judged again after each sample, which may show that the rival has replaced the leader.
	briefContest
	// lastingContest is one in which the leader has had a follower, and commits that the rival lacks. A restart
	// changes neither fact, so only continueContest ends it.
	lastingContest
)

// judgeContest returns the next value of b.contest, given the result of findIncumbent and whether it was kept beside a rival.
func (b *viewBuilder) judgeContest(v *topology.View, leader *nodeRecord, hasRival bool) contest {
	if leader == nil || !hasRival || v.History.Timeline != 0 {
		return noContest
	}
	timeline := leader.position.Timeline
	if b.wasFollowedBefore(v, leader) && b.hasStreamingFollowerOn(v, timeline) && !b.hasStreamingFollowerOn(v, b.rivalTimeline) {
		return noContest
	}
	followsLeader := func(r nodeRecord) bool { return r.streamedEarlier && r.streamsTimeline(v, timeline) }
	isNotCompared := func(r nodeRecord) bool {
		return r.up && r.leader && r.belongsToCluster(v) && r.position.Timeline > timeline && leader.begun <= r.primarySince
	}
	if slices.ContainsFunc(b.nodes, followsLeader) && !slices.ContainsFunc(b.nodes, isNotCompared) {
		return lastingContest
	}
	return briefContest
}

// solitude holds the start times of two samples of a primary whose side of a contest runs alone. Failed checks have no
// time, so that period is measured by the samples that follow them.
type solitude struct {
	before topology.Instant // its latest sample when the other side was found down
	first  topology.Instant // its next one
}

func (s solitude) extend(begun topology.Instant) solitude {
	if s.before = cmp.Or(s.before, begun); s.first == 0 && begun > s.before {
		s.first = begun
	}
	return s
}

// continueContest reports whether a lasting contest goes on. It ends once one side has run alone for restartGrace, or
// another proxy has chosen the newer side. Failed checks are no proof by themselves: during a rolling restart, the
// latest checks of two servers can both have failed although they were never down together.
func (b *viewBuilder) continueContest(v *topology.View) bool {
	earlier := b.solitude
	b.solitude = solitude{}
	if b.contest != lastingContest || b.ruling != nil || slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return r.up && r.leadsForPeer }) {
		return false
	}
	if leader := b.findUnopposedPrimary(v); leader != nil {
		if b.solitude = earlier.extend(leader.begun); b.solitude.first != 0 && leader.begun.Since(b.solitude.first) >= restartGrace {
			return false
		}
	}
	// Every newer timeline counts as a rival's, also one from a further promotion, so that the older side can still win.
	for i := range b.nodes {
		if r := &b.nodes[i]; r.belongsToCluster(v) && r.highestTimeline > b.highestTimeline {
			b.rivalTimeline, r.highestTimeline = max(b.rivalTimeline, r.highestTimeline), b.highestTimeline
		}
	}
	return true
}

// findUnopposedPrimary returns a primary of one side if no server of the other side runs, or nil. The older side is
// the servers on b.highestTimeline.
func (b *viewBuilder) findUnopposedPrimary(v *topology.View) (leader *nodeRecord) {
	var older, newer bool
	for i := range b.nodes {
		if r := &b.nodes[i]; r.up && r.belongsToCluster(v) && r.position.Timeline >= b.highestTimeline {
			older, newer = older || r.position.Timeline == b.highestTimeline, newer || r.position.Timeline > b.highestTimeline
			if r.leader {
				leader = r
			}
		}
	}
	if older && newer {
		return nil
	}
	return leader
}
