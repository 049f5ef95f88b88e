package lagwatch

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A rival is a server that accepts writes on a newer timeline while the leader is healthy, such as a
// follower that was restored from a backup. Its timeline counts only once it may replace the leader.

// restartGrace is how long a leader that was kept in spite of a rival may be down before the rival
// replaces it. It allows for a restart.
const restartGrace = 3 * time.Second

// updateHighestTimeline raises b.highestTimeline to the nodes' timelines, except for a rival's, and
// for a follower's that proves no leader change (isStrayFollower, hasUnexplainedTimeline).
func (b *viewBuilder) updateHighestTimeline(v *topology.View) {
	if b.initialTimeline.System == v.System {
		b.highestTimeline = max(b.highestTimeline, b.initialTimeline.Number)
	}
	earlier := b.suspension
	b.suspension = suspension{}
	if b.continueContest(v) {
		return
	}
	leader, hasRival := b.findIncumbent(v), false
	if b.unseenLeader = b.explainUnseenLeader(v, leader); b.unseenLeader != "" {
		return
	}
	for i := range b.nodes {
		r := &b.nodes[i]
		if leader == nil || !r.up || !r.leader || r.system != v.System || r.position.Timeline <= leader.position.Timeline {
			continue
		}
		if !b.isLeaderKept(v, leader, r) && !b.suspendLeader(v, leader, r, earlier) {
			lastCommit := lsn.Position{Timeline: leader.position.Timeline, LSN: leader.commits}
			r.hadEveryCommit = r.leadsForPeer || leader.up && leader.begun > r.primarySince && b.describePrimary(v, r).History.Contains(lastCommit)
			leader, r.highestTimeline = nil, max(r.highestTimeline, r.position.Timeline)
			break
		}
		b.rivalTimeline, hasRival = max(b.rivalTimeline, r.position.Timeline), true
		r.outlived = r.outlived || leader.begun > r.begun
	}
	if leader == nil || !slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return !r.removed && r.position.Timeline > leader.position.Timeline }) {
		b.rivalTimeline, b.doubtedTimeline = 0, 0 // a real failover may use that number again
	}
	b.contest = b.judgeContest(v, leader, hasRival)
	b.unexplainedTimeline = 0
	explained := b.findExplainedTimeline(v, leader)
	for i := range b.nodes {
		r := &b.nodes[i]
		if r.stray = b.isStrayFollower(v, leader, r); r.stray {
			if r.highestTimeline = 0; b.mayFollowUnseenSuccessor(v, r, explained) {
				b.doubtedTimeline = max(b.doubtedTimeline, r.position.Timeline)
			}
		} else if r.hasUnexplainedTimeline(v, explained) {
			if b.unexplainedTimeline = max(b.unexplainedTimeline, r.position.Timeline); leader == nil {
				continue // its timeline counts if the server is later seen on an earlier one
			}
			r.highestTimeline = 0
		}
		// While no rival answers, new WAL may come from a real successor with the same timeline number.
		if leader != nil && r.highestTimeline <= b.rivalTimeline && (hasRival || !r.streamedEarlier || !r.isAdvancingByStreaming()) {
			r.highestTimeline = min(r.highestTimeline, leader.position.Timeline)
		}
		if r.system == v.System {
			b.highestTimeline = max(b.highestTimeline, r.highestTimeline)
		}
	}
	if !b.isDoubtOpen(v) {
		b.doubtedTimeline = 0
	}
	b.unexplainedTimeline = max(b.unexplainedTimeline, b.doubtedTimeline)
}

// isDoubtOpen reports whether b.doubtedTimeline may still have a leader. Both timelines may have
// commits by now, so the doubt outlasts the answer of a primary that does not take over.
func (b *viewBuilder) isDoubtOpen(v *topology.View) bool {
	hadPrimary := b.rivalTimeline >= b.doubtedTimeline
	return b.doubtedTimeline > b.highestTimeline && slices.ContainsFunc(b.nodes, func(r nodeRecord) bool {
		return r.up && r.belongsToCluster(v) && r.position.Timeline >= b.doubtedTimeline && (hadPrimary || r.leader || b.isAnyNodeDown())
	})
}

// mayHaveLeaderAfter reports whether a server may lead a later timeline. While every node answers, a
// follower with an unexplained one is only finishing a restore or reading the archive.
func (b *viewBuilder) mayHaveLeaderAfter(timeline uint32) bool {
	return max(b.highestTimeline, b.doubtedTimeline) > timeline || b.unexplainedTimeline > timeline && b.isAnyNodeDown()
}

// findExplainedTimeline returns the newest timeline that a follower may have without raising a doubt about the leader.
func (b *viewBuilder) findExplainedTimeline(v *topology.View, leader *nodeRecord) uint32 {
	switch {
	case leader != nil:
		return max(leader.position.Timeline, b.rivalTimeline)
	case v.History.Timeline != 0 || b.ruling != nil:
		return math.MaxUint32 // there is no leader to doubt
	}
	newest := b.highestTimeline // the outcome of a start must not depend on which server answers first
	for i := range b.nodes {
		if r := &b.nodes[i]; r.leader && r.system == v.System {
			newest = max(newest, r.position.Timeline)
		}
	}
	return newest
}

// explainUnseenLeader applies to a proxy that has just started. It returns why a node that is down may still be the
// leader although a primary has a newer timeline, or "": a follower streams WAL from elsewhere that this primary lacks.
func (b *viewBuilder) explainUnseenLeader(v *topology.View, incumbent *nodeRecord) string {
	if v.History.Timeline != 0 || b.ruling != nil || !b.isAnyNodeDown() {
		return ""
	}
	for _, rival := range b.nodes {
		if !rival.up || !rival.leader || !rival.belongsToCluster(v) || rival.leadsForPeer {
			continue
		}
		for id, f := range b.nodes {
			timeline := f.position.Timeline
			if timeline < b.highestTimeline || timeline >= rival.position.Timeline || incumbent != nil && timeline >= incumbent.position.Timeline {
				continue
			}
			if f.streamsTimeline(v, timeline) && !b.hasUpstream(v, &f, func(upstream *nodeRecord) bool { return upstream.up }) &&
				!b.describePrimary(v, &rival).History.Contains(lsn.Position{Timeline: timeline, LSN: f.received}) {
				return fmt.Sprintf("timeline %d lacks WAL that %s streams from a server which may still be the leader: make that server reachable, or stop this follower if its WAL may be lost",
					rival.position.Timeline, v.Nodes[id].Address)
			}
		}
	}
	return ""
}

// isStrayFollower reports whether a follower's newer timeline is no sign of a new leader, because it appeared
// while the leader was healthy and had a follower. Such a timeline comes from the WAL archive, where a trial
// restore has left it. It counts after all if the follower streams it, once the leader is no longer like that.
func (b *viewBuilder) isStrayFollower(v *topology.View, leader, r *nodeRecord) bool {
	switch {
	case r.leader || r.position.Timeline <= b.highestTimeline:
		return false
	case leader != nil && leader.up && r.position.Timeline > leader.position.Timeline && b.hasStreamingFollowerOn(v, leader.position.Timeline):
		return true
	}
	return r.stray && !r.isAdvancingByStreaming()
}

// mayFollowUnseenSuccessor reports whether a stray follower streams a timeline that no known rival has, while a node is
// down. That node may be the new leader, or a rival. So the leader is not used, but is not given up either.
func (b *viewBuilder) mayFollowUnseenSuccessor(v *topology.View, r *nodeRecord, explained uint32) bool {
	starting := v.History.Timeline == 0 // the first write must not precede the proof
	streams := starting && r.timelineFromReceiver || r.hasSteadyReceiver() || r.streamedEarlier && r.isAdvancingByStreaming()
	return r.up && r.belongsToCluster(v) && r.position.Timeline > explained && streams && b.isAnyNodeDown()
}

func (b *viewBuilder) isAnyNodeDown() bool {
	return slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return !r.up && !r.removed })
}

func (r *nodeRecord) isAdvancingByStreaming() bool {
	return r.timelineFromReceiver && r.position.Timeline == r.earlier.Timeline && r.position.LSN > r.earlier.LSN
}

// hasSteadyReceiver reports whether the WAL receiver has outlasted one that its server refuses, which appears for a moment.
func (r *nodeRecord) hasSteadyReceiver() bool {
	return r.timelineFromReceiver && r.begun.Since(r.receiverSince) >= time.Second
}

// hasUnexplainedTimeline reports whether a follower has a newer timeline than the given one, and does not stream
// it. The leader may have been replaced, or the follower may be finishing a restore or reading the archive.
// So the leader is not used meanwhile, but is not given up either.
func (r *nodeRecord) hasUnexplainedTimeline(v *topology.View, explained uint32) bool {
	return !r.leader && !r.isAdvancingByStreaming() && !r.hasSteadyReceiver() && !r.removed && r.system == v.System && r.position.Timeline > explained
}

// findIncumbent returns the latest leader, unless it is known to have been replaced. Before there was
// one, it returns the primary of the oldest timeline that is not known to be outdated, if it has a follower or
// was the leader before this proxy restarted. The loss of that follower does not end a contest.
func (b *viewBuilder) findIncumbent(v *topology.View) (leader *nodeRecord) {
	if b.disputed {
		return nil
	}
	for i := range b.nodes {
		r := &b.nodes[i]
		switch {
		case !r.leader || r.removed || r.canonicalID != i || !r.belongsToCluster(v) || r.position.Timeline < b.highestTimeline:
		case v.History.Timeline != 0:
			if r.ledTimeline == r.position.Timeline && (leader == nil || r.up) {
				leader = r
			}
		case r.up && (b.contest != noContest || b.hasStreamingFollowerOn(v, r.position.Timeline) || b.wasFollowedBefore(v, r)) && (leader == nil || r.position.Timeline < leader.position.Timeline):
			leader = r
		}
	}
	return leader
}

func (b *viewBuilder) wasFollowedBefore(v *topology.View, r *nodeRecord) bool {
	return b.initialTimeline == Timeline{v.System, r.position.Timeline}
}

// isLeaderKept reports whether the leader stays although the rival has a newer timeline. With a leader
// record, the coordinator decides.
func (b *viewBuilder) isLeaderKept(v *topology.View, leader, rival *nodeRecord) bool {
	switch {
	case b.ruling != nil:
		return leader.up && b.ruling.Timeline <= leader.position.Timeline
	case rival.leadsForPeer: // any commit that it lacks is later than its promotion, and that proxy cannot move back
		return false
	case slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { // a follower still receives its WAL
		return r.streamsTimeline(v, leader.position.Timeline) && r.received > leader.received && rival.begun.Since(r.receivedAt) < restartGrace
	}):
	case !leader.up && !rival.outlived:
		return false
	case !leader.up && rival.begun.Since(leader.begun) > restartGrace && !b.isLeaderFollowed(v, leader):
		return false
	}
	// A receiver that the leader refuses for its timeline appears connected in a single sample.
	other := b.describePrimary(v, rival)
	other.Followed = slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return r.streamedEarlier && r.streamsTimeline(v, rival.position.Timeline) })
	own := b.describePrimary(v, leader)
	end := max(leader.position.LSN, leader.received, leader.leadership.flushed.LSN)
	isBehind := func(r nodeRecord) bool {
		return r.up && !r.leader && r.belongsToCluster(v) && r.position.Timeline == leader.position.Timeline && r.position.LSN <= end
	}
	isSampledSince := leader.begun > rival.primarySince // one that refuses logins stays up with its old sample
	if !leader.leadership.regressed && (leader.up && isSampledSince || rival.outlived) && (leader.leadership.followed || own.Followed || slices.ContainsFunc(b.nodes, isBehind)) {
		own.End = end
	}
	committed := leader.commits
	if leader.up && !isSampledSince && rival.begun.Since(rival.primarySince) < restartGrace { // it may have committed before the promotion
		committed = math.MaxUint64
	} else if !isSampledSince && b.acknowledged != nil {
		for _, p := range b.acknowledged() {
			if p.Timeline == leader.position.Timeline {
				committed = max(committed, p.LSN)
			}
		}
	}
	return topology.KeepsLeader(own, other, committed)
}

func (b *viewBuilder) describePrimary(v *topology.View, r *nodeRecord) topology.Primary {
	history := r.history
	if !history.Known() {
		history = inferTimelineHistory(r.position.Timeline, r.promotedAt, r.followedTimeline, lsn.History{})
	}
	return topology.Primary{History: history, Followed: b.hasStreamingFollowerOn(v, r.position.Timeline)}
}

// isStreaming reports whether a follower's WAL comes from another server, and not only from the archive.
func (s *sample) isStreaming() bool { return s.hasWALSource && s.received != 0 }

func (r *nodeRecord) streamsTimeline(v *topology.View, timeline uint32) bool {
	return r.up && !r.leader && r.belongsToCluster(v) && r.isStreaming() && r.position.Timeline == timeline
}

func (b *viewBuilder) hasStreamingFollowerOn(v *topology.View, timeline uint32) bool {
	return slices.ContainsFunc(b.nodes, func(r nodeRecord) bool { return r.streamsTimeline(v, timeline) })
}

func (b *viewBuilder) hasFollowerBehind(v *topology.View, leader *nodeRecord) bool {
	return slices.ContainsFunc(b.nodes, func(r nodeRecord) bool {
		return r.streamsTimeline(v, leader.position.Timeline) && r.received <= leader.received
	})
}

// isLeaderFollowed reports whether a follower streams the leader's timeline, and not from another node. The
// leader may then be cut off only from this proxy. The follower may know it under another name.
func (b *viewBuilder) isLeaderFollowed(v *topology.View, leader *nodeRecord) bool {
	return slices.ContainsFunc(b.nodes, func(r nodeRecord) bool {
		return r.upstream.host != "" && r.streamsTimeline(v, leader.position.Timeline) &&
			!b.hasUpstream(v, &r, func(upstream *nodeRecord) bool { return upstream.canonicalID != leader.canonicalID })
	})
}

// hasUpstream reports whether the follower is known to stream from a node that matches.
func (b *viewBuilder) hasUpstream(v *topology.View, follower *nodeRecord, matches func(*nodeRecord) bool) bool {
	for id := range b.nodes {
		if matches(&b.nodes[id]) && follower.upstream.isFrom(&v.Nodes[id]) {
			return true
		}
	}
	return false
}
