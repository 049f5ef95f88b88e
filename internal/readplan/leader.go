package readplan

import (
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A commit can become visible on a follower before it is visible on the leader. So a statement on the leader first waits until
// health checks show that the leader has caught up with what the followers have shown.

// CommitsToAwaitOnLeader returns which commits must be visible on the leader before it runs a statement, and false if none.
// These are the commits that the session's last read on a follower could have seen. A level that guarantees all commits needs
// those that any follower has shown, because another client may have seen them. A statement that writes is exempt from that,
// because it sees the newest version of the rows that it changes anyway.
func CommitsToAwaitOnLeader(v *topology.View, now topology.Instant, policy *placement.Policy, last *memory.FollowerRead, class *route.Class) (lagwatch.Need, bool) {
	need := lagwatch.Need{Leader: true, Node: noNode}
	switch {
	case policy.Guarantees().Commits == placement.AllCommits && mayReadData(class):
		need.Followers, need.Shown = true, now
	case last.Node() != noNode && last.Node() != v.Leader:
		need.Node, need.Shown = last.Node(), last.At()
	}
	return need, need.Shown != 0
}

// mayReadData reports whether a statement that runs on the leader may query table data, or may begin a transaction that does.
func mayReadData(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonDML, route.ReasonSetting, route.ReasonOwn, route.ReasonUtility:
		return false
	default:
		return true
	}
}

// IsVisibleOnLeader reports whether the leader shows the commits of CommitsToAwaitOnLeader. Followers that are no longer live
// are ignored.
func IsVisibleOnLeader(v *topology.View, need *lagwatch.Need) bool {
	if v.Leader == topology.NoLeader {
		return false
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if isLiveFollower(n) && (need.Node == i || need.Followers) && n.Shown < need.Shown {
			return false
		}
	}
	return true
}

// IsFollowerGone reports whether need.Node is no longer a live follower. Such a node cannot be checked, but the commits that
// were visible on it become visible on the leader within a moment.
func IsFollowerGone(v *topology.View, need *lagwatch.Need) bool {
	return need.Node != noNode && !isLiveFollower(&v.Nodes[need.Node])
}

// isLiveFollower reports whether n may serve reads. Another follower may have commits that the leader will never show.
func isLiveFollower(n *topology.Node) bool {
	return n.Role == topology.RoleFollower && (n.State == topology.Usable || n.State == topology.Lagging)
}
