package failover

import "slices"

// A coordinator that has no leader record may find two primaries. The newer timeline may be a real
// successor's or a mistake, so an operator chooses.

const seeChoiceRecipe = `see "Two primaries and no record" in docs/disaster-recovery.md`

// findOpenChoice returns the two servers between which an operator must choose, or nil. Either may have stopped since it led.
func (in *Input) findOpenChoice() (older, newer *Node) {
	if in.Decree.Leader != "" || in.Decree.Change != nil {
		return nil, nil
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		hasLed := n.Seen != 0 && !n.Follower || n.hasLed()
		if !hasLed || n.Dead || !in.inCluster(n) || newer != nil && newer.Timeline >= n.Timeline {
			continue
		}
		if o := in.findOlderLeaderInUse(n); o != nil {
			older, newer = o, n
		}
	}
	return older, newer
}

// isOlderChoice reports whether n is the older of the two servers between which an operator must choose.
func (in *Input) isOlderChoice(n *Node) bool {
	older, _ := in.findOpenChoice()
	return older != nil && in.isServerAt(n, older.Address)
}

// findOlderLeaderInUse returns a server that may be the leader although n has a newer timeline, or nil. It has led an
// older one with a follower and beside a newer one, even if it has stopped since. Or it was the leader before this proxy restarted, and n has no follower.
func (in *Input) findOlderLeaderInUse(n *Node) *Node {
	for i := range in.Nodes {
		o := &in.Nodes[i]
		if !in.inCluster(o) || o.Dead || o.Timeline >= n.Timeline || o.Timeline < in.newestRecordedTimeline() || in.Mode == Observe && isReplacedByPatroni(o, n) {
			continue
		}
		switch leads := o.isReachable() && !o.Follower; {
		case (o.Followed || o.hadFollower) && (leads || in.hasLedBesideNewerPrimary(o)),
			leads && in.hasStreamingFollowerOn(o.Timeline),
			leads && in.wasLeaderBeforeRestart(o) && !in.hasStreamingFollowerOn(n.Timeline):
			return o
		}
	}
	return nil
}

// hasLedBesideNewerPrimary is false for a leader that had stopped before its successor was seen, as in another tool's switchover.
func (in *Input) hasLedBesideNewerPrimary(o *Node) bool {
	return slices.ContainsFunc(in.Nodes, func(n Node) bool {
		return in.inCluster(&n) && n.Timeline > o.Timeline && n.firstLed != 0 && n.firstLed < o.Led
	})
}

// wasLeaderBeforeRestart reports whether n is a primary on the remembered timeline that Patroni has not given up.
func (in *Input) wasLeaderBeforeRestart(n *Node) bool {
	return n.Seen != 0 && !n.Follower && in.remembered == clusterTimeline{n.System, n.Timeline} && n.Denial == ""
}
