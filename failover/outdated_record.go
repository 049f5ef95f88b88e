package failover

import (
	"errors"
	"fmt"

	"github.com/lsnproxy/lsnproxy/election"
)

// CheckLeaderRecord fails if the servers suggest that the record has missed a leader change. It is meant for
// election.Node.VoteAloneIf: under such a record, a failover would begin a timeline that exists already.
func (r *Runner) CheckLeaderRecord(record election.Decree) error {
	d, err := decodeDecree(record)
	if err != nil {
		return err
	}
	in := Input{Settings: r.o.Settings, Decree: d, Nodes: r.snapshotNodes()}
	r.agents.describeAgents(in.Nodes, in.Timeout)
	if why := in.explainOutdatedRecord(); why != "" {
		return errors.New(why)
	}
	return nil
}

// explainOutdatedRecord returns why the leader record may be older than the servers' last leader change, or "".
// Dead servers count too, because their list is as old as the record.
func (in *Input) explainOutdatedRecord() string {
	switch {
	case in.Mode != Promote || in.Decree.Timeline == 0: // the leader is then found from the servers
		return ""
	case in.awaitsFirstHealthCheck():
		return reasonNoHealthCheck + ": try again"
	}
	for i := range in.Nodes {
		if why := in.explainAheadOfRecord(&in.Nodes[i]); why != "" {
			return "this proxy may have missed a leader change: " + why + `; see "The majority is lost permanently" in docs/disaster-recovery.md`
		}
	}
	return ""
}

// explainAheadOfRecord describes the WAL of n that the leader record does not account for, or returns "".
func (in *Input) explainAheadOfRecord(n *Node) string {
	d, c := &in.Decree, in.Decree.Change
	// Without a majority, the leader's agent suspends it, and then restarts it as a follower that may show an older timeline.
	timeline := n.wouldResume
	if n.noCheckpointOn != nil {
		timeline = max(timeline, *n.noCheckpointOn)
	}
	running := in.inCluster(n) && (n.isReachable() || n.Down == 0)
	if running {
		timeline = max(timeline, n.Timeline)
	}
	promoting := c != nil && c.Phase == Promotion
	switch {
	case promoting && in.isServerAt(n, c.Target) && timeline <= d.Timeline+1:
	case timeline > d.Timeline:
		return fmt.Sprintf("it has recorded timeline %d, but %s is on timeline %d", d.Timeline, n.Address, timeline)
	case promoting && running && n.Timeline == c.Timeline && n.Received > max(c.End, c.Position): // the change may have been abandoned
		return fmt.Sprintf("it would promote %s at %v, but %s has WAL up to %v", c.Target, c.Position, n.Address, n.Received)
	}
	return ""
}
