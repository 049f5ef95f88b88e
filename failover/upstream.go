package failover

import "slices"

// A follower may know its upstream under an address that is not among the nodes. The nodes' WAL senders
// then show where its WAL can come from.

// findUpstreamFollower returns the follower from which n streams, or nil. If n knows it under another address,
// a WAL sender with n's name shows that. If the leader may be sending to n too, it must also have n's host.
func (in *Input) findUpstreamFollower(n *Node) *Node {
	if upstream := in.nodeAt(n.Upstream); upstream != nil {
		if upstream.Follower {
			return upstream
		}
		return nil
	}
	isAmbiguous := in.hasUnattributedSender(n.Name)
	isSenderToNode := func(s Sender) bool { return s.Name == n.Name && (!isAmbiguous || s.Host == n.Host) }
	for i := range in.Nodes {
		if o := &in.Nodes[i]; o != n && o.Follower && o.isReachable() && slices.ContainsFunc(o.Senders, isSenderToNode) {
			return o
		}
	}
	return nil
}

// hasUnattributedSender reports whether a leader has more WAL senders with the given name than followers with
// that name that stream from its address.
func (in *Input) hasUnattributedSender(name string) bool {
	return slices.ContainsFunc(in.Nodes, func(leader Node) bool {
		count := 0
		for _, s := range leader.Senders {
			if s.Name == name {
				count++
			}
		}
		for i := range in.Nodes {
			if n := &in.Nodes[i]; n.Streaming && n.Name == name && n.Upstream == leader.Address {
				count--
			}
		}
		return leader.isReachable() && !leader.Follower && count > 0
	})
}

// seemsToStreamFromOutside reports whether every WAL sender on the nodes serves another node than n. It may
// then be a standby of a copy, which has other WAL under the same timeline number. That is only good for a
// warning, because a receiver looks the same until it notices that its connection is lost.
func (in *Input) seemsToStreamFromOutside(n *Node) bool {
	if !n.Streaming || n.Sender == "" || in.nodeAt(n.Sender) != nil {
		return false
	}
	return !slices.ContainsFunc(in.Nodes, func(owner Node) bool {
		mayServe := func(s Sender) bool {
			return !slices.ContainsFunc(in.Nodes, func(o Node) bool {
				return o.Address != owner.Address && o.Name == s.Name && (o.Name != n.Name || o.Host == s.Host && o.Host != n.Host)
			})
		}
		return owner.Address != n.Address && !owner.Dead && (owner.Seen <= n.senderSince || slices.ContainsFunc(owner.Senders, mayServe))
	})
}
