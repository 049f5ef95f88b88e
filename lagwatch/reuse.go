package lagwatch

import (
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Two timelines can have one number (see topology/reuse.go). Their histories usually differ. If both
// began at the same LSN, only this shows that there are two: each timeline has one leader in its life.

// findReusedTimeline returns the lowest timeline number that stands for another timeline in the new
// leader's history than in the previous one, or 0. Both histories have PostgreSQL's numbers.
func findReusedTimeline(previous, next lsn.History, leader *nodeRecord) uint32 {
	if number := previous.FindConflict(next); number != 0 {
		return number
	}
	if next.Timeline == previous.Timeline && next.Timeline > 1 && leader.wasFollower && !leader.hasLed(next.Timeline) {
		return next.Timeline
	}
	return 0
}

// hasLed reports whether the node has been the leader of the timeline, and may still have its WAL. A server that was
// rebuilt from an earlier timeline begins another one when it is promoted, whatever its number.
func (r *nodeRecord) hasLed(timeline uint32) bool {
	return r.ledTimeline == timeline && !r.lostLedTimeline
}

// recordLeadership notes which nodes lead the View's timeline, and which may hold other WAL under the
// leader's timeline numbers: those that have been primaries or are ahead of it, and those that were on
// a timeline before its number was reused.
func (b *viewBuilder) recordLeadership(v *topology.View, reused uint32) {
	leader := &b.nodes[v.Leader]
	for i := range b.nodes {
		switch r := &b.nodes[i]; {
		case r == leader || r.isSameServer(leader):
			r.ledTimeline, r.lostLedTimeline, r.ownTimeline, r.doubt, r.outlived = leader.position.Timeline, false, 0, doubt{}, false
			if r.up && r.leader && v.Nodes[i].Position.Timeline != 0 {
				v.Nodes[i].Position.Timeline = v.History.Timeline
			}
		case reused != 0 && r.position.Timeline >= reused, r.primaryTimeline >= leader.position.Timeline, r.isAheadOf(leader):
			r.ledTimeline, r.primaryTimeline, r.doubt = 0, 0, doubt{active: true, wasAhead: r.doubt.wasAhead || r.isAheadOf(leader)}
		}
	}
}

// recordRole notes the timeline on which a node accepts writes. One that has done so without being the leader is
// in doubt once it is a follower again, even while there is no leader. The argument is the latest leader's timeline.
func (r *nodeRecord) recordRole(s *sample, timeline uint32) {
	if s.leader {
		if !r.leader || r.position.Timeline != s.position.Timeline {
			r.primarySince = max(s.begun, s.ended)
		}
		r.primaryTimeline = s.position.Timeline
		if r.ownTimeline == 0 && !r.hasLed(r.primaryTimeline) {
			r.ownTimeline = r.primaryTimeline
		}
	} else if timeline != 0 && r.primaryTimeline >= timeline && r.ledTimeline != r.primaryTimeline {
		r.primaryTimeline, r.doubt = 0, doubt{active: true, wasAhead: r.doubt.wasAhead}
	} else if !r.doubt.active && (s.isStreaming() || s.position.Timeline >= timeline) {
		r.ownTimeline = 0
	}
}

// isAheadOf reports whether a follower had replayed more of the leader's timeline than the leader had
// inserted afterwards. The flush LSN would not do: a segment switch is replayed before its padding is flushed.
func (r *nodeRecord) isAheadOf(leader *nodeRecord) bool {
	return r.up && !r.leader && leader.begun > r.begun && r.earlier.Timeline == leader.position.Timeline && min(r.earlier.LSN, r.position.LSN) > max(leader.received, leader.position.LSN)
}

// doubt keeps a follower that may hold other WAL than the leader from serving reads. A follower
// replays only records that continue its own WAL, so new ones show that it was rewound or rebuilt.
type doubt struct {
	active   bool
	wasAhead bool // see topology.Node.WasAhead
	// The follower's start time and the end of its WAL, when it was first seen to receive WAL.
	run int64
	end lsn.LSN
}

// update applies a follower's sample, given the leader's flush LSN. Progress counts only if the leader has
// reached the LSN where it began, because a standby of a copy makes progress too.
func (d *doubt) update(s *sample, flushed lsn.LSN) {
	atBoundary := s.segmentSize != 0 && uint64(flushed)%s.segmentSize == 0 // where a switch takes any WAL
	switch {
	case !d.active || s.leader || !s.hasWALSource:
	case s.position.LSN == flushed && !atBoundary, d.run == s.run && s.position.LSN > d.end && d.end <= flushed:
		*d = doubt{}
	case d.run != s.run:
		d.run, d.end = s.run, max(s.received, s.position.LSN)
	}
}
