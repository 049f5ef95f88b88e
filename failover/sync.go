package failover

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Identity tells a server from others, whatever it calls itself and wherever it answers.
// A base backup and a rewind copy a server's names, settings and system identifier; what
// is in pg_replslot they do not copy, and a rewind even removes it.
type Identity struct {
	// Mark is the name of a replication slot that holds no log and that nobody uses: the
	// coordinator has given it to this server. It stays for as long as the server's own
	// log does.
	Mark string `json:"mark,omitempty"`
	// Run is when the server was started, in microseconds. It tells servers apart, too,
	// but only for as long as they run.
	Run int64 `json:"run,omitempty"`
}

// markerSlotPrefix is what the names of such slots begin with.
const markerSlotPrefix = "lsnproxy_node_"

// isSameServer reports whether both are of the same server. A disk that was copied with its slots
// is two servers with one mark, which only a run tells apart.
func (i Identity) isSameServer(o Identity) bool {
	return i.isSameRun(o) || i.Mark != "" && i.Mark == o.Mark
}

func (i Identity) isSameRun(o Identity) bool { return i.Run != 0 && i.Run == o.Run }

// Sender is a connection over which a leader streams.
type Sender struct {
	PID               int32
	Name              string  // application_name
	Host              string  // address of the other end
	Flushed, Replayed lsn.LSN // by the other end
	Sync              bool    // it is synchronous at the moment
}

// Sync is what a leader says of its synchronous standbys.
type Sync struct {
	Seen  bool     `json:"seen"`            // it could be asked
	Names string   `json:"names,omitempty"` // synchronous_standby_names
	Now   []string `json:"now,omitempty"`   // names of those that were synchronous

	// What follows is not known to older proxies.

	At       lsn.LSN   `json:"at,omitempty"`       // what it had flushed then; 0: an older proxy tells
	Clock    int64     `json:"clock,omitempty"`    // what its own clock said then, in microseconds
	Own      string    `json:"own,omitempty"`      // its name as a follower
	Identity Identity  `json:"identity,omitzero"`  // its own
	Standbys []Standby `json:"standbys,omitempty"` // whoever may have a commit that others lack
	// Least is what a standby must have, besides: up to there, commits may be with some that
	// are not among Standbys.
	Least lsn.LSN `json:"least,omitempty"`
}

// Standby is a server to which a leader has streamed under a name that its
// synchronous_standby_names lists.
type Standby struct {
	Name     string   `json:"name"`
	PID      int32    `json:"pid,omitempty"`     // of the leader's process for it
	Identity Identity `json:"identity,omitzero"` // empty: not known, or it is none of our nodes
	// Shared: others have that name, too, and Identity may be that of one of them.
	Shared bool `json:"shared,omitempty"`
	// Replayed is how far it had replayed the log: if it is not as far any more, an older copy
	// of its disk is there.
	Replayed lsn.LSN `json:"replayed,omitempty"`
	// Left is what the leader had flushed when it was found not to stream to it any more: no
	// later commit can be there. 0: it streams.
	Left lsn.LSN `json:"left,omitempty"`
}

// maxStandbys bounds Sync.Standbys: they travel in reports.
const maxStandbys = 32

// After is what is known once the leader was looked at again. Names are what PostgreSQL
// goes by; a name is taken for one of our nodes only while one connection and one node
// that streams bear it. since is when the look before this one began.
func (s Sync) After(leader *Node, since topology.Instant, nodes []Node) Sync {
	next := Sync{
		Seen: true, Names: leader.Names, At: max(leader.Received, 1), Clock: leader.Clock,
		Own: leader.Name, Identity: leader.Identity, Least: s.Least,
	}
	if s.At == 0 || s.Names != leader.Names || !s.Identity.isSameServer(leader.Identity) {
		// Until here, others may have been waited for, or nobody.
		s.Standbys, next.Least = nil, next.At
	}
	rule, _ := parseSyncRule(leader.Names)
	sameRun := s.Identity.isSameRun(leader.Identity) // else its processes are others
	least := next.At                                 // that all of them have
	for _, sender := range leader.Senders {
		if sender.Sync {
			next.Now = append(next.Now, sender.Name)
		}
		if !rule.includes(sender.Name) {
			continue
		}
		standby := Standby{Name: sender.Name, PID: sender.PID, Replayed: sender.Replayed}
		if i := slices.IndexFunc(s.Standbys, func(o Standby) bool { return sameRun && o.PID == sender.PID && o.Left == 0 }); i >= 0 {
			standby.Identity, standby.Shared = s.Standbys[i].Identity, s.Standbys[i].Shared
		}
		if all := nodesStreamingAs(leader, sender.Name, nodes); len(all) > 0 {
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
		// One that was away may have been back between the two looks, and be gone again.
		if n := &nodes[i]; n.Address != leader.Address && n.Name != "" && rule.includes(n.Name) && n.mayHaveStreamed(leader.Address, since, nodes) {
			all = slices.DeleteFunc(all, func(o Standby) bool { return o.Left != 0 && o.Identity.isSameServer(n.Identity) })
			all = append(all, Standby{Name: n.Name, Identity: n.Identity, Left: next.At})
		}
	}
	for _, gone := range all {
		if gone.Shared && gone.Left == 0 && !slices.ContainsFunc(connected, func(o Standby) bool { return sameRun && o.PID == gone.PID }) {
			gone.Identity = Identity{} // one of them has left, and it is not known which
		}
		if slices.ContainsFunc(connected, func(o Standby) bool {
			return sameRun && gone.Left == 0 && o.PID == gone.PID || o.Identity.isSameServer(gone.Identity)
		}) {
			continue // it is there, or back
		}
		gone.Left = cmp.Or(gone.Left, next.At)
		if len(connected) > 0 && least >= gone.Left || len(next.Standbys) >= maxStandbys {
			next.Least = max(next.Least, gone.Left) // the others have all that it may have
			continue
		}
		next.Standbys = append(next.Standbys, gone)
	}
	return next
}

// nodesStreamingAs are the nodes that receive from a leader under a name, if all its connections of
// that name are theirs. Where there are several, it is not known which is whose.
func nodesStreamingAs(leader *Node, name string, nodes []Node) []*Node {
	var found []*Node
	for i := range nodes {
		n := &nodes[i]
		if n.Address == leader.Address || !n.isReachable() || !n.Streaming || !strings.EqualFold(n.Name, name) || n.streamsFromOther(leader.Address, nodes) ||
			slices.ContainsFunc(found, func(o *Node) bool { return o.Identity.isSameRun(n.Identity) }) {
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
		// A node may know the leader by another address, or receive from somebody else while a
		// server that is none of the nodes has its name.
		if !slices.ContainsFunc(found, func(n *Node) bool { return n.Sender == leader.Address || n.Host == s.Host }) {
			return nil
		}
	}
	if count != len(found) {
		return nil
	}
	return found
}

// cappedAt is what would be known if no more than end had been written.
func (s Sync) cappedAt(end lsn.LSN) Sync {
	s.Least, s.Standbys = min(s.Least, end), slices.Clone(s.Standbys)
	for i := range s.Standbys {
		o := &s.Standbys[i]
		o.Replayed, o.Left = min(o.Replayed, end), min(o.Left, end)
	}
	return s
}

// isNewerThan reports whether s is what a leader said after it had said o.
func (s Sync) isNewerThan(o Sync) bool {
	return s.At > o.At || s.At == o.At && s.Clock > o.Clock
}

// latestSync is what the old leader said last of its standbys, to whichever proxy.
func (in *Input) latestSync(c *Change) Sync {
	last := c.Sync
	for _, s := range in.Sights {
		if s.Leader == c.Old && s.Timeline == c.Timeline && s.Sync.Seen && (!last.Seen || s.Sync.isNewerThan(last)) {
			last = s.Sync
		}
	}
	return last
}

// checkSyncCommits says why the furthest of the followers that are measured may lack a commit
// that was acknowledged by synchronous standbys; "" if it cannot.
//
// A commit is with so many of those that the old leader streamed to under the names that
// it lists (FIRST or ANY count). Which ones changes from one moment to the next. But if
// all of them but count-1 are measured, and are the servers that they were, one has it,
// and so has whoever is at least as far on the same timeline.
//
// What is left: one that was away may have come back, confirmed a commit that no other
// has, and been lost together with the leader, all of it between two looks at the leader.
// They are close together while one is away (watchful).
func (in *Input) checkSyncCommits(best *Node) string {
	c := in.Decree.Change
	sync := in.latestSync(c)
	rule, ok := parseSyncRule(sync.Names)
	switch {
	case !sync.Seen:
		return c.Old + " was never asked for its synchronous standbys"
	case !ok:
		return c.Old + " had no synchronous standby (synchronous_standby_names was empty)"
	case sync.At == 0:
		return "only a proxy of an older version has seen the synchronous standbys of " + c.Old
	case in.isMeasured(sync.Identity, sync.Least):
		return "" // the old leader's own log is there
	case best.Received < sync.Least:
		return fmt.Sprintf("%s has received up to %v, and what %s had committed up to %v may be elsewhere", best.Address, best.Received, c.Old, sync.Least)
	}
	var missing []string
	for _, s := range sync.Standbys {
		if s.Shared {
			s.Replayed = 0
		}
		if !in.isMeasured(s.Identity, s.Replayed) && (s.Left == 0 || s.Left > best.Received) {
			missing = append(missing, in.describeStandby(s))
		}
	}
	for _, s := range c.Returned {
		ledBefore := slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.isReachable() && !n.Follower && n.Identity.isSameServer(s.Identity) })
		if !in.isMeasured(s.Identity, 0) && !ledBefore {
			missing = append(missing, in.describeStandby(s)+", which may have come back just before")
		}
	}
	if len(missing) < rule.count {
		return ""
	}
	return fmt.Sprintf("%s waited for %s; a commit that was acknowledged may be only with %s: start what is down, or %s",
		c.Old, sync.Names, strings.Join(missing, " and "), c.Old)
}

// isMeasured reports whether a server was measured, and is what it was when it was at
// least so far. Where a disk was copied with its slots, one of several may be the one: then
// all of them must be measured.
func (in *Input) isMeasured(id Identity, least lsn.LSN) bool {
	alike, furthest := 0, lsn.LSN(0)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if n.Seen == 0 || !n.Identity.isSameServer(id) {
			continue
		}
		if n.Identity.isSameRun(id) {
			return in.isPromotable(n) && n.Received >= least
		}
		if !in.isPromotable(n) {
			return false
		}
		alike, furthest = alike+1, max(furthest, n.Received)
	}
	return alike > 0 && furthest >= least
}

// describeStandby tells people which server is meant.
func (in *Input) describeStandby(s Standby) string {
	for i := range in.Nodes {
		if n := &in.Nodes[i]; n.Identity.isSameServer(s.Identity) {
			return fmt.Sprintf("%s (%s)", s.Name, n.Address)
		}
	}
	if s.Identity == (Identity{}) {
		return s.Name + " (which is none of the nodes, or one of several by that name)"
	}
	return s.Name + " (which does not answer, or is not the server that it was)"
}

// mayHaveStreamed reports whether a node may have received from a leader after since: something
// has answered there, and not to show that it does not.
func (n *Node) mayHaveStreamed(leader string, since topology.Instant, nodes []Node) bool {
	if n.Answered == 0 || n.Answered < since {
		return false
	}
	return n.Seen != n.Answered || n.Follower && n.Alone == 0 && !n.streamsFromOther(leader, nodes)
}

// streamsFromOther reports whether a follower was seen to receive from another node than leader.
func (n *Node) streamsFromOther(leader string, nodes []Node) bool {
	return n.Sender != leader && slices.ContainsFunc(nodes, func(o Node) bool { return o.Address == n.Sender })
}

// possiblyReturnedStandbys is whoever may have received from the old leader after that was seen last,
// though it did not then, and may by now be gone, or be another server. It is told apart
// while the leader has just been lost: later answers say nothing.
func (in *Input) possiblyReturnedStandbys(c *Change) (all []Standby) {
	sync, old := in.latestSync(c), in.node(c.Old)
	rule, _ := parseSyncRule(sync.Names)
	for i := range in.Nodes {
		n := &in.Nodes[i]
		known := slices.ContainsFunc(sync.Standbys, func(s Standby) bool {
			return s.Left == 0 && (s.Identity.isSameServer(n.Identity) || s.Identity == (Identity{}) && strings.EqualFold(s.Name, n.Name))
		})
		if old != nil && n != old && !known && (n.Name == "" || rule.includes(n.Name)) && in.mayHaveReturned(n, old) {
			all = append(all, Standby{Name: cmp.Or(n.Name, n.Address), Identity: n.Identity})
		}
	}
	return all
}

func (in *Input) mayHaveReturned(n, old *Node) bool {
	switch {
	case n.mayHaveStreamed(old.Address, old.Led, in.Nodes):
		return true
	case n.isReachable(), n.Down != 0 && n.Down <= old.Led:
		return false // it did not stream, or nobody has listened there all the time
	case old.Led == 0:
		return true // this proxy was started too late to know
	case old.Ended != 0 && old.Ended-old.Led <= topology.Instant(in.Timeout/2):
		return false // the leader was gone at once
	}
	// It is cut off like the leader. If a proxy is, too, that may have gone on to write.
	return len(in.Sights) < in.Voters
}
