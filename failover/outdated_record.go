package failover

import (
	"errors"
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/election"
)

// CheckLeaderRecord fails if the servers suggest that the record has missed a leader change. It is meant for
// election.Node.VoteAloneIf: under such a record, a failover would begin a timeline that exists already.
func (r *Runner) CheckLeaderRecord(record election.Decree, dead []election.DeadServer) error {
	d, err := decodeDecree(record)
	if err != nil {
		return err
	}
	in := Input{Settings: r.o.Settings, Decree: d, Nodes: r.snapshotNodes()}
	in.loadServerRecords(&election.State{Dead: dead})
	if why := in.explainOutdatedRecord(); why != "" {
		return errors.New(why)
	}
	return nil
}

// explainOutdatedRecord returns why the leader record may be older than the servers' last leader change, or "".
func (in *Input) explainOutdatedRecord() string {
	d := &in.Decree
	switch {
	case in.Mode != Promote || d.Timeline == 0: // the leader is then found from the servers
		return ""
	case in.awaitsFirstHealthCheck():
		return reasonNoHealthCheck + ": try again"
	}
	newest := d.Timeline
	if c := d.Change; c != nil && c.Phase == Promotion {
		newest++
	}
	// A primary without a follower, beside a leader that has one, is a rival.
	followed := in.hasLeaderAnsweredSince(0) && in.hasStreamingFollowerOn(d.Timeline)
	i := slices.IndexFunc(in.Nodes, func(n Node) bool {
		return n.isReachable() && in.inCluster(&n) && !n.Dead && n.Timeline > newest && (n.Follower || !followed)
	})
	if i < 0 {
		return ""
	}
	return fmt.Sprintf("this proxy may have missed a leader change: it has recorded timeline %d, but %s is on timeline %d; "+
		`see "The majority is lost permanently" in docs/disaster-recovery.md`, d.Timeline, in.Nodes[i].Address, in.Nodes[i].Timeline)
}
