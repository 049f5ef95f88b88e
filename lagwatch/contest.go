package lagwatch

import (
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
	// changes neither fact, so only isContestDecided ends it.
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

// isContestDecided reports whether one side has a primary while no server of the other side runs, or
// another proxy has chosen the newer side. The older side is the servers on b.highestTimeline.
func (b *viewBuilder) isContestDecided(v *topology.View) bool {
	var older, newer struct{ runs, leads bool }
	for i := range b.nodes {
		r, side := &b.nodes[i], &older
		if !r.up || !r.belongsToCluster(v) || r.position.Timeline < b.highestTimeline {
			continue
		}
		if r.leadsForPeer {
			return true
		}
		if r.position.Timeline > b.highestTimeline {
			side = &newer
		}
		side.runs, side.leads = true, side.leads || r.leader
	}
	return older.leads && !newer.runs || newer.leads && !older.runs
}

// ignoreNewerSide makes every newer timeline count as a rival's, also one from a further promotion, so that the
// older side can still win the contest.
func (b *viewBuilder) ignoreNewerSide(v *topology.View) {
	for i := range b.nodes {
		if r := &b.nodes[i]; r.belongsToCluster(v) && r.highestTimeline > b.highestTimeline {
			b.rivalTimeline, r.highestTimeline = max(b.rivalTimeline, r.highestTimeline), b.highestTimeline
		}
	}
}
