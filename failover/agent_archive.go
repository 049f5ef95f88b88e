package failover

import (
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Each agent stores how far the WAL archive is complete, in case its server becomes the leader. It
// then archives the rest, except what a former leader's agent takes care of.

// updateArchived advances a.archived to the leader's last archived segment, unless the leader's agent
// has yet to close a gap before it. The caller holds a.mu.
func (a *agentRegistry) updateArchived(in *Input, now topology.Instant) {
	leader := in.nodeAt(in.Decree.Leader)
	if leader == nil || !in.hasLeaderAnsweredSince(0) {
		return
	}
	// The archiver also names other files. That of a backup begins with a segment that was archived before it.
	segment, suffix, _ := strings.Cut(leader.Archived, ".")
	if len(segment) != pgops.SegmentNameLength || suffix == "partial" {
		return
	}
	if r := a.records[leader.Address]; r.latest.ArchivedBefore == leader.Timeline || !r.latest.CanShutDown && now.Since(a.started) > in.Timeout {
		a.archived, a.archivedUnchecked = segment, r.latest.ArchivedBefore != leader.Timeline
	}
}

// describeArchiving adds the state of the archive to a response. The caller holds a.mu.
func (a *agentRegistry) describeArchiving(response *agentproto.Response, timeout time.Duration) {
	response.Archived, response.ArchivedUnchecked = a.archived, a.archivedUnchecked
	if response.Lease == 0 {
		return
	}
	p := &response.Predecessors
	for _, r := range a.records {
		if r.latest.Archiving == nil {
			continue
		}
		p.Done = append(p.Done, r.latest.Archiving.Done...)
		if topology.Now().Since(r.heardAt) < timeout {
			p.Running = append(p.Running, r.latest.Archiving.Running...)
		}
	}
}

// warnOfArchiveFailure reports a leader whose latest attempt to archive has failed. The archive can have the
// file's name from an earlier promotion, and the archiver then never gets past it.
func (n *Node) warnOfArchiveFailure() (Concern, bool) {
	return Concern{
		n.Address, "cannot archive " + n.archiveFailure + ", so no later WAL is archived",
		`read the server's log; if the archive has a file of that name, see "The archive has the files of an abandoned promotion" in docs/disaster-recovery.md`,
	}, n.archiveFailure != ""
}

// warnOfArchiveModeOff reports the nodes that would not archive as the leader, although another node would.
func (in *Input) warnOfArchiveModeOff(leader *Node) (all []Concern) {
	isMember := func(n *Node) bool { return n.isReachable() && in.inCluster(n) && !n.Dead }
	if !slices.ContainsFunc(in.Nodes, func(n Node) bool { return isMember(&n) && n.archives }) {
		return nil
	}
	for i := range in.Nodes {
		if n := &in.Nodes[i]; isMember(n) && !n.archives && (n == leader || n.Follower && n.Priority != NeverPromote) {
			all = append(all, Concern{
				n.Address, "has archive_mode off, unlike another server, so it archives no WAL as the leader",
				"correct the setting in its configuration or on its command line, and restart it; if it has led meanwhile, take a new base backup",
			})
		}
	}
	return all
}
