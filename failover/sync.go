package failover

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Identity identifies a server regardless of its name and address. A base backup or a rewind copies
// a server's names, settings and system identifier, but not its replication slots; a rewind even
// removes them. So a server is identified by the name of a special slot, its marker slot.
type Identity struct {
	// Mark is the name of the server's marker slot. The coordinator creates this replication slot
	// only to identify the server, and it retains no WAL. The slot lasts as long as the server's
	// own WAL does.
	Mark string `json:"mark,omitempty"`
	// Run is the server's start time in Unix microseconds. It identifies the server only until the
	// next restart.
	Run int64 `json:"run,omitempty"`
	// Port is the server's port in that run, or 0 if an older release has recorded it. Servers that are
	// started together on one host can have the same start time.
	Port int `json:"port,omitempty"`
}

// markerSlotPrefix begins the name of every marker slot.
const markerSlotPrefix = "lsnproxy_node_"

// isSameServer reports whether both identities have the same start time or the same marker slot.
// Copying a disk with its slots yields two servers with the same marker slot, which differ only in
// their start times.
func (i Identity) isSameServer(o Identity) bool {
	return i.hasSameStartTime(o) || i.Mark != "" && i.Mark == o.Mark
}

func (i Identity) hasSameStartTime(o Identity) bool {
	return i.Run != 0 && i.Run == o.Run && (i.Port == o.Port || i.Port == 0 || o.Port == 0)
}

// Sender is one WAL sender of a leader: a row of pg_stat_replication.
type Sender struct {
	PID               int32
	Name              string  // application_name
	Host              string  // the standby's IP address
	Flushed, Replayed lsn.LSN // the standby's flush and replay LSNs
	Sync              bool    // the standby is currently synchronous
}

// Sync is a leader's synchronous replication state.
type Sync struct {
	Seen  bool     `json:"seen"`            // the leader has been checked
	Names string   `json:"names,omitempty"` // synchronous_standby_names
	Now   []string `json:"now,omitempty"`   // names of the standbys that were synchronous at the check

	// Proxies of older versions do not send the following fields.

	At       lsn.LSN   `json:"at,omitempty"`       // the leader's flush LSN; 0 if an older proxy sent the report
	Clock    int64     `json:"clock,omitempty"`    // the leader's clock, in Unix microseconds
	Own      string    `json:"own,omitempty"`      // the leader's own application_name as a standby
	Identity Identity  `json:"identity,omitzero"`  // the leader's identity
	Standbys []Standby `json:"standbys,omitempty"` // the standbys that may have a commit that the others lack
	// Least is the lowest receive LSN that a follower must have to be promoted. Commits up to this
	// LSN may have been confirmed by standbys that are no longer tracked individually.
	Least lsn.LSN `json:"least,omitempty"`
	// Complete is the latest At that is known to be the end of a record. The leader replays at least that far
	// if it restarts as a follower, unless it was restored.
	Complete lsn.LSN `json:"complete,omitempty"`

	// The following fields are set only in a state that the coordinator has stored; see StoredSync.

	// StoredAt replaces At, which is then 0. A coordinator of an older release therefore never
	// mistakes a stored state for a recent one.
	StoredAt lsn.LSN   `json:"stored_at,omitempty"`
	Servers  []Standby `json:"servers,omitempty"` // all nodes except the leader, whether or not they are standbys
}

// Standby is a server that has streamed from the leader under a name listed in
// synchronous_standby_names.
type Standby struct {
	Name     string   `json:"name"`
	Address  string   `json:"address,omitempty"` // set only in Sync.Servers and Change.Returned
	PID      int32    `json:"pid,omitempty"`     // process ID of its WAL sender on the leader
	Identity Identity `json:"identity,omitzero"` // zero if unknown or not a configured node
	// Shared is set if several standbys use this application name. The Identity field may then
	// describe one of the other standbys.
	Shared bool `json:"shared,omitempty"`
	// Replayed is the end of the last record that the standby is known to have flushed, and would replay after
	// a restart. A server that later shows a lower LSN was restored from an older copy of its disk.
	Replayed lsn.LSN `json:"replayed,omitempty"`
	// Left is the leader's flush LSN when the standby was found disconnected, so the standby has no
	// later commit. It is 0 while the standby streams.
	Left lsn.LSN `json:"left,omitempty"`
}

// minRebuildTime is less than it takes to start a standby, stop it, rebuild it and start it again.
const minRebuildTime = time.Second

// maxStandbys limits the length of Sync.Standbys, which is sent in reports.
const maxStandbys = 32

// After returns the synchronous replication state after a new health check of the leader. The time
// argument is the start of the previous check. PostgreSQL identifies standbys only by name, so a
// WAL sender is matched to a configured node only if every WAL sender with that name belongs to a
// configured node.
func (s Sync) After(leader *Node, since topology.Instant, nodes []Node) Sync {
	next := Sync{
		Seen: true, Names: leader.Names, At: max(leader.Received, 1), Clock: leader.Clock,
		Own: leader.Name, Identity: leader.Identity, Least: s.Least, Complete: s.Complete,
	}
	if isRecordEnd(leader.Received) {
		next.Complete = leader.Received
	}
	if s.At == 0 || s.Names != leader.Names || !s.Identity.isSameServer(leader.Identity) {
		// Earlier commits may have waited for other standbys, or for none.
		s.Standbys, next.Least = nil, next.At
	}
	rule, _ := parseSyncStandbyNames(leader.Names)
	sameRun := s.Identity.hasSameStartTime(leader.Identity) // process IDs are comparable only if the server has not restarted
	least := next.At                                        // lowest flush LSN among the connected standbys
	for _, sender := range leader.Senders {
		if sender.Sync {
			next.Now = append(next.Now, sender.Name)
		}
		if !rule.matchesStandbyName(sender.Name) {
			continue
		}
		standby := Standby{Name: sender.Name, PID: sender.PID, Replayed: sender.Replayed}
		if i := slices.IndexFunc(s.Standbys, func(o Standby) bool { return sameRun && o.PID == sender.PID && o.Left == 0 }); i >= 0 {
			standby.Identity, standby.Shared = s.Standbys[i].Identity, s.Standbys[i].Shared
			standby.Replayed = max(standby.Replayed, s.Standbys[i].Replayed)
		}
		if isRecordEnd(sender.Flushed) {
			standby.Replayed = max(standby.Replayed, sender.Flushed)
		}
		if all := findNodesByApplicationName(leader, sender.Name, nodes); len(all) > 0 {
			same := func(o Standby) bool { return strings.EqualFold(o.Name, sender.Name) }
			before := len(slices.DeleteFunc(slices.Clone(next.Standbys), func(o Standby) bool { return !same(o) }))
			standby.Identity, standby.Shared = all[before].Identity, len(all) > 1
		}
		next.Standbys = append(next.Standbys, standby)
		least = min(least, sender.Flushed)
	}
	connected := next.Standbys
	all := slices.Clone(s.Standbys)
	for i := range nodes {
		// A disconnected standby may have reconnected and left again between the two checks.
		if n := &nodes[i]; n.Address != leader.Address && n.Name != "" && rule.matchesStandbyName(n.Name) && n.mayHaveStreamedFromLeader(leader.Address, since, nodes) {
			all = slices.DeleteFunc(all, func(o Standby) bool { return o.Left != 0 && o.Identity.isSameServer(n.Identity) })
			all = append(all, Standby{Name: n.Name, Identity: n.Identity, Left: next.At})
		}
	}
	for i := range nodes {
		// While the leader could not be checked, a standby may have reconnected, confirmed a commit and
		// been rebuilt. The leader then has the only copy of that commit.
		n := &nodes[i]
		tracked := slices.ContainsFunc(s.Standbys, func(o Standby) bool { return o.Identity.isSameServer(n.Identity) })
		if n.Address != leader.Address && !tracked && n.Restarts[0] > since && leader.Seen.Since(since) > minRebuildTime {
			next.Least = next.At
		}
	}
	for _, former := range all {
		if former.Shared && former.Left == 0 && !slices.ContainsFunc(connected, func(o Standby) bool { return sameRun && o.PID == former.PID }) {
			former.Identity = Identity{} // it is unknown which of the standbys with this name has left
		}
		if slices.ContainsFunc(connected, func(o Standby) bool {
			return sameRun && former.Left == 0 && o.PID == former.PID || o.Identity.isSameServer(former.Identity)
		}) {
			continue // still connected, or reconnected
		}
		former.Left = cmp.Or(former.Left, next.At)
		if len(connected) > 0 && least >= former.Left || len(next.Standbys) >= maxStandbys {
			next.Least = max(next.Least, former.Left) // the follower that is promoted must have the commits that this standby confirmed
			continue
		}
		next.Standbys = append(next.Standbys, former)
	}
	next.keepReplayed(s.Standbys)
	return next
}

// keepReplayed carries Standby.Replayed over to a server that has disconnected or reconnected. It may
// have been restored meanwhile.
func (s *Sync) keepReplayed(earlier []Standby) {
	for i := range s.Standbys {
		for _, was := range earlier {
			if now := &s.Standbys[i]; !now.Shared && !was.Shared && now.Identity.isSameServer(was.Identity) {
				now.Replayed = max(now.Replayed, was.Replayed)
			}
		}
	}
}

// findNodesByApplicationName returns the nodes that stream from the leader under the given application name.
// It returns nil unless they account for all of the leader's WAL senders with that name. If there
// are several nodes, it is unknown which sender belongs to which.
func findNodesByApplicationName(leader *Node, name string, nodes []Node) []*Node {
	var found []*Node
	for i := range nodes {
		n := &nodes[i]
		if n.Address == leader.Address || !n.isReachable() || !n.Streaming || !strings.EqualFold(n.Name, name) || n.streamsFromNonLeader(leader.Address, nodes) ||
			slices.ContainsFunc(found, func(o *Node) bool { return o.Identity.hasSameStartTime(n.Identity) }) {
			continue
		}
		found = append(found, n)
	}
	count := 0
	for _, s := range leader.Senders {
		if !strings.EqualFold(s.Name, name) {
			continue
		}
		count++
		// Accept a match on either the leader's address or the standby's IP address. The name alone
		// is not enough: a node may stream from elsewhere while an unconfigured server uses its
		// name. The leader's address alone is too strict: a node may reach the leader under another
		// address.
		if !slices.ContainsFunc(found, func(n *Node) bool { return n.Sender == leader.Address || n.Host == s.Host }) {
			return nil
		}
	}
	if count != len(found) {
		return nil
	}
	return found
}

// withLSNsCappedAt returns a copy of s in which the standbys' LSNs and the minimum LSN required for
// promotion do not exceed the given LSN.
func (s Sync) withLSNsCappedAt(end lsn.LSN) Sync {
	s.Least, s.Standbys = min(s.Least, end), slices.Clone(s.Standbys)
	for i := range s.Standbys {
		o := &s.Standbys[i]
		o.Replayed, o.Left = min(o.Replayed, end), min(o.Left, end)
	}
	return s
}

// isNewerThan reports whether s comes from a later check of the leader than o.
func (s Sync) isNewerThan(o Sync) bool {
	return s.checkedAt() > o.checkedAt() || s.checkedAt() == o.checkedAt() && s.Clock > o.Clock
}

// checkedAt returns the leader's flush LSN at the health check from which s comes.
func (s Sync) checkedAt() lsn.LSN { return max(s.At, s.StoredAt) }

// hasReceivedAtLeast reports whether the server with the given identity has usable WAL and has
// received WAL at least up to the given LSN. If several nodes match the identity, as after a disk
// was copied, all of them must have usable WAL.
func (in *Input) hasReceivedAtLeast(id Identity, minLSN lsn.LSN) bool {
	matches, furthest := 0, lsn.LSN(0)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.Seen == 0 || !n.Identity.isSameServer(id) {
			continue
		}
		if n.Identity.hasSameStartTime(id) {
			return in.hasUsableWAL(n) && n.Received >= minLSN
		}
		if !in.hasUsableWAL(n) {
			return false
		}
		matches, furthest = matches+1, max(furthest, n.Received)
	}
	return matches > 0 && furthest >= minLSN
}

// mayHaveStreamedFromLeader reports whether the node may have streamed from the given leader after the given
// instant. That is so if the node responded in that time and its response did not rule out
// streaming.
func (n *Node) mayHaveStreamedFromLeader(leader string, since topology.Instant, nodes []Node) bool {
	if n.Answered == 0 || n.Answered < since {
		return false
	}
	return n.Seen != n.Answered || n.Follower && n.Alone == 0 && !n.streamsFromNonLeader(leader, nodes)
}

// streamsFromNonLeader reports whether the follower's WAL receiver is connected to a configured node
// other than leader.
func (n *Node) streamsFromNonLeader(leader string, nodes []Node) bool {
	return n.Sender != leader && slices.ContainsFunc(nodes, func(o Node) bool { return o.Address == n.Sender })
}

// trackLoss returns Input.atLoss, given its previous value.
func (in *Input) trackLoss(was *Change) *Change {
	allSilent := in.isLeaderUnreachable() && in.countVotersUnableToReachLeader(in.Decree.Leader) == len(in.Sights)
	if in.Decree.Leader == "" || was == nil && !allSilent || in.followerInContactWith(in.Decree.Leader) != nil {
		return nil
	}
	switch now := in.newLeaderChange(Failover, ""); {
	case was == nil:
		return now
	case now.Old != was.Old || now.Timeline != was.Timeline || now.Sync.isNewerThan(was.Sync):
		return nil // the leader has answered since
	}
	return was
}

// possiblyReconnectedStandbys returns the nodes that were not streaming at the former leader's last
// check but may have reconnected afterwards. That is decided when the leader has just been lost,
// because those nodes may later fail or be rebuilt.
func (in *Input) possiblyReconnectedStandbys(c *Change) (all []Standby) {
	if in.atLoss != nil {
		return in.atLoss.Returned
	}
	sync, old := in.latestSyncReplicationState(c), in.nodeAt(c.Old)
	rule, _ := parseSyncStandbyNames(sync.Names)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		id := in.lastKnownIdentity(n.Address)
		known := slices.ContainsFunc(sync.Standbys, func(s Standby) bool {
			return s.Left == 0 && (s.Identity.isSameServer(id) || s.Identity == (Identity{}) && strings.EqualFold(s.Name, n.Name))
		})
		if old != nil && n != old && !known && (n.Name == "" || rule.matchesStandbyName(n.Name)) && in.mayHaveReconnected(n, old) {
			all = append(all, Standby{Name: cmp.Or(n.Name, n.Address), Address: n.Address, Identity: id})
		}
	}
	return all
}

func (in *Input) mayHaveReconnected(n, formerLeader *Node) bool {
	switch {
	case n.mayHaveStreamedFromLeader(formerLeader.Address, formerLeader.Led, in.Nodes),
		n.lastStreaming > formerLeader.Led && !n.streamsFromNonLeader(formerLeader.Address, in.Nodes): // it may have lost the leader since
		return true
	case n.isReachable(), n.Down != 0 && n.Down <= formerLeader.Led:
		return false // the node was not streaming, or its port was closed the whole time
	case formerLeader.Led == 0:
		return true // this proxy never saw the former leader as a leader
	case formerLeader.Ended != 0 && formerLeader.Ended-formerLeader.Led <= topology.Instant(in.Timeout/2):
		return false // the leader stopped right after its last check
	}
	// Both this node and the former leader are unreachable. Unless every voter has reported, a
	// proxy on their side of a network partition may have kept writing.
	return len(in.Sights) < in.Voters
}
