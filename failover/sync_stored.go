package failover

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// The proxies keep the leader's synchronous replication state in memory. So that a failover can
// follow a restart of all proxies, the coordinator also stores it in the replicated state. It does
// so only when a server, synchronous_standby_names or another field of StoredSync changes, and commits do not wait for that.
//
// The stored state can therefore be out of date. Since it was stored, a standby may have
// reconnected, and synchronous_standby_names may have named other nodes or fewer of them. A failover
// that has only the stored state assumes that any one node may have confirmed a commit alone. It
// needs either the former leader's own WAL or every other node, each still the same server.
//
// Package election removes the stored state if a coordinator of an older release has run since.

// StoredSync is the synchronous replication state that the coordinator has stored for one leader.
type StoredSync struct {
	System   uint64 `json:"system"`
	Leader   string `json:"leader"`
	Timeline uint32 `json:"timeline"`
	Sync     Sync   `json:"sync"`
	// Losses repeats the end of the failover history, which a single proxy forgets when it restarts.
	Losses []recordedLoss `json:"losses,omitempty"`
	// HadAgent is set once an agent has given this leader its standby.signal, which outlasts the agent and the proxies.
	HadAgent bool `json:"had_agent,omitempty"`
	// NoCheckpointOn holds, by address, the timeline that a server leads or has led without a checkpoint. See unchecked.go.
	NoCheckpointOn map[string]uint32 `json:"no_checkpoint_on,omitempty"`
}

// storedSyncOf returns the stored state of the given leader, or the zero Sync if there is none.
func (in *Input) storedSyncOf(leader string, timeline uint32) Sync {
	if s := in.Stored; s != nil && s.Leader == leader && s.Timeline == timeline && s.System == in.systemID() {
		return s.Sync
	}
	return Sync{}
}

// recoverSyncFromOldLeader applies if all proxies stopped before a new leader's state was stored. Its predecessor's state
// identifies that server. If it runs as a follower with its own WAL, its standbys do not matter. Otherwise the result is zero.
func (in *Input) recoverSyncFromOldLeader(c *Change) Sync {
	old, id := in.nodeAt(c.Old), in.storedIdentity(c.Old)
	if stored := in.storedTimeline(); !in.Sync || in.Decree.Change == nil || stored == 0 || stored >= c.Timeline {
		return Sync{}
	}
	if old == nil || !old.Identity.isSameServer(id) || !in.hasReceivedAtLeast(id, 0) {
		return Sync{}
	}
	return Sync{Seen: true, Names: old.Names, Own: old.Name, Identity: id}
}

// hasLeaderHadAgent reports whether an agent may have left standby.signal with the recorded leader.
func (in *Input) hasLeaderHadAgent(leader *Node) bool {
	return leader.Guarded || in.storedSyncOf(in.Decree.Leader, in.Decree.Timeline).Seen && in.Stored.HadAgent
}

// storedTimeline returns the timeline of the stored state, or 0 if none is stored for this cluster.
func (in *Input) storedTimeline() uint32 {
	if s := in.Stored; s != nil && s.System == in.systemID() {
		return s.Timeline
	}
	return 0
}

// lastKnownIdentity returns the identity of the server at an address: the one that this proxy last
// saw or, if it has seen none, the stored one.
func (in *Input) lastKnownIdentity(address string) Identity {
	if n := in.nodeAt(address); n != nil && n.Identity != (Identity{}) {
		return n.Identity
	}
	return in.storedIdentity(address)
}

func (in *Input) storedIdentity(address string) Identity {
	if in.Stored == nil {
		return Identity{}
	}
	if in.Stored.Leader == address {
		return in.Stored.Sync.Identity
	}
	for _, s := range in.Stored.Sync.Servers {
		if s.Address == address {
			return s.Identity
		}
	}
	return Identity{}
}

// planStoredSyncUpdate returns the state to store, and whether it differs from the stored one. A
// nil state removes the stored one.
func (in *Input) planStoredSyncUpdate() (*StoredSync, bool) {
	if in.Mode != Promote {
		return nil, in.Stored != nil
	}
	next, changed := in.planStoredLeaderUpdate()
	if !changed {
		if in.storedTimeline() == 0 {
			return nil, false
		}
		next = new(*in.Stored)
	}
	next.NoCheckpointOn = in.listMissingCheckpoints()
	return next, changed || !maps.Equal(next.NoCheckpointOn, in.Stored.NoCheckpointOn)
}

// planStoredLeaderUpdate returns a new state without NoCheckpointOn, or false. Nothing changes while no proxy can
// check the leader: a node that is rebuilt after the leader was lost must not pass for one of its standbys.
func (in *Input) planStoredLeaderUpdate() (*StoredSync, bool) {
	d := &in.Decree
	leader := in.nodeAt(d.Leader)
	// Use the first suitable report, normally this proxy's own. Taking the newest would alternate
	// between proxies whose health checks differ.
	i := slices.IndexFunc(in.Sights, func(s Sight) bool {
		return s.Leader == d.Leader && s.Timeline == d.Timeline && s.Silent == 0 && s.End != 0 && s.Sync.At != 0
	})
	if leader == nil || leader.Dead || i < 0 {
		return nil, false
	}
	sync, previous := in.completeIdentities(in.Sights[i].Sync, d.Leader, d.Timeline), in.storedSyncOf(d.Leader, d.Timeline)
	if previous.isNewerThan(sync) {
		return nil, false
	}
	sync.StoredAt, sync.At = sync.At, 0
	for j := range in.Nodes {
		n := &in.Nodes[j]
		if n == leader || n.Dead || n.Seen != 0 && !in.inCluster(n) {
			continue
		}
		server := Standby{Name: n.Address, Address: n.Address, Identity: in.storedIdentity(n.Address)}
		mayFollow := n.Timeline < d.Timeline || n.Timeline == d.Timeline && n.Follower
		if n.Seen != 0 && mayFollow && n.Began <= leader.Led { // the leader was still there after this server started
			mayBeRestoring := n.Follower && !n.Streaming && !server.Identity.hasSameStartTime(n.Identity)
			if server.Identity = n.Identity; mayBeRestoring {
				server.Identity.Run = 0 // see isKnownServer
			}
		}
		sync.Servers = append(sync.Servers, server)
	}
	losses, hadAgent := in.listRecordedLosses(), in.hasLeaderHadAgent(leader)
	if previous.Seen && sync.hasSameMembers(previous) && slices.Equal(losses, in.Stored.Losses) && hadAgent == in.Stored.HadAgent {
		return nil, false
	}
	return &StoredSync{System: in.systemID(), Leader: d.Leader, Timeline: d.Timeline, Sync: sync, Losses: losses, HadAgent: hadAgent}, true
}

// hasSameMembers reports whether two stored states differ only in ways that do not justify a write:
// in their LSNs, and in which of the nodes are connected.
func (s Sync) hasSameMembers(o Sync) bool {
	return s.Names == o.Names && s.Own == o.Own && s.Identity == o.Identity &&
		haveSameElements(s.Servers, o.Servers) && haveSameElements(s.standbysOutsideNodes(), o.standbysOutsideNodes())
}

func haveSameElements(a, b []Standby) bool {
	within := func(a, b []Standby) bool {
		return !slices.ContainsFunc(a, func(s Standby) bool { return !slices.Contains(b, s) })
	}
	return len(a) == len(b) && within(a, b) && within(b, a)
}

// standbysOutsideNodes returns the standbys of a stored state that are not among its nodes, without
// their process IDs and LSNs.
func (s Sync) standbysOutsideNodes() (all []Standby) {
	for _, o := range s.Standbys {
		if !slices.ContainsFunc(s.Servers, func(n Standby) bool { return n.Identity.isSameServer(o.Identity) }) {
			all = append(all, Standby{Name: o.Name, Identity: o.Identity, Left: min(o.Left, 1)})
		}
	}
	return all
}

// serversRequiredByStoredSync returns the servers whose WAL a failover must know if it has only the
// stored state: the nodes at that time, and any that were added since.
func (in *Input) serversRequiredByStoredSync(sync Sync) []Standby {
	all := slices.Clone(sync.Servers)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		known := slices.ContainsFunc(all, func(s Standby) bool { return s.Address == n.Address || s.Identity.isSameServer(n.Identity) })
		if !known && n.Address != in.Decree.Change.Old && !n.Identity.isSameServer(sync.Identity) && (n.Seen == 0 || in.inCluster(n)) {
			all = append(all, Standby{Name: cmp.Or(n.Name, n.Address), Address: n.Address})
		}
	}
	return all
}

// planResumeStoredLeader applies to a single proxy, which starts without a leader record. It records
// the stored leader again, so that the usual rules decide whether a follower or a rival replaces it.
// With asynchronous replication and no rival, it does so only if that server responds, because
// nothing shows how much WAL the others lack.
func (in *Input) planResumeStoredLeader() (Step, bool) {
	timeline := in.storedTimeline()
	if in.Mode != Promote || in.Decree.Epoch != 0 || timeline == 0 {
		return Step{}, false
	}
	if in.awaitsFirstHealthCheck() {
		return Step{}, false
	}
	leader := cmp.Or(in.nodeAt(in.Stored.Leader), &Node{Address: in.Stored.Leader}) // it may have left the nodes
	some := func(is func(n *Node) bool) bool {
		return slices.ContainsFunc(in.Nodes, func(n Node) bool { return in.inCluster(&n) && is(&n) })
	}
	// A copy that leads an older timeline shows nothing about the stored one.
	responds := leader.isReachable() && in.inCluster(leader) && (leader.Follower || leader.Timeline >= timeline)
	switch {
	case responds && !leader.Follower && leader.Timeline == timeline:
	case some(func(n *Node) bool { return n.isReachable() && !n.Follower && n.Timeline > timeline }):
	case some(func(n *Node) bool { return n.Timeline > timeline && !n.WasRival || in.isStoredLeaderElsewhere(n) }):
		return Step{}, false
	case !in.Sync && !responds:
		if rival := in.findRivalOfStoredLeader(); rival != nil {
			return in.newBlockedStep("%s accepts writes on timeline %d, but %s was its leader before this proxy restarted", rival.Address, timeline, leader.Address), true
		}
		return Step{}, false
	}
	why := fmt.Sprintf("%s was the leader on timeline %d before this proxy restarted", leader.Address, timeline)
	return in.newLeaderRecordStep(Publish, leader.Address, timeline, nil, "%s", why), true
}

func (in *Input) isStoredLeaderElsewhere(n *Node) bool {
	return in.isLeaderElsewhere(n, in.Stored.Leader, in.Stored.Timeline)
}

// withStoredLeader returns a copy of the input whose leader record names the stored leader.
func (in *Input) withStoredLeader() *Input {
	resumed := *in
	resumed.Decree.Leader, resumed.Decree.Timeline = in.Stored.Leader, in.Stored.Timeline
	return &resumed
}

// findRivalOfStoredLeader returns another server that accepts writes on the stored leader's timeline,
// or nil.
func (in *Input) findRivalOfStoredLeader() *Node {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if in.inCluster(n) && n.isReachable() && !n.Follower && n.Timeline == in.storedTimeline() && n.Address != in.Stored.Leader && !in.isStoredLeaderElsewhere(n) {
			return n
		}
	}
	return nil
}
