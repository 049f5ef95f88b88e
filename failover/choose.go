package failover

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// choose goes from the fence to the choice: every follower that answers stops to
// receive, is measured, and the furthest one is decreed the target.
func (in *Input) choose() Step {
	if !in.Fenced {
		return in.fencing()
	}
	c := in.Decree.Change
	if in.back() {
		return in.giveBack(fmt.Sprintf("%s answers again before anybody was promoted", c.Old))
	}
	var missing []string
	for i := range in.Nodes {
		n := &in.Nodes[i]
		switch {
		case n.Address == c.Old && !(n.ok() && n.Follower), n.Seen != 0 && !in.ours(n):
			// Whoever follows where the old leader was is a follower.
		case !n.ok():
			missing = append(missing, n.Address)
		case n.Follower && !n.Quieted && n.Refused[StopReceiver] == "":
			return Step{Do: StopReceiver, Phase: Measure, Node: n.Address, Why: "so that its position stays"}
		case n.Unread && (n.Held || n.Delayed) && in.overdue():
			missing = append(missing, n.Address) // it may take hours to come to its own end
		case n.Follower && !in.measured(n):
			return Step{Phase: Measure, Node: n.Address, Why: "waiting for its final position"}
		}
	}
	if len(missing) > 0 && !in.overdue() {
		return Step{Phase: Measure, Why: "waiting for " + strings.Join(missing, ", ")}
	}
	if len(missing) > 0 && in.RequireAll {
		return in.blocked("%s cannot be measured, and failover.require_all_followers is set", strings.Join(missing, ", "))
	}
	return in.elect()
}

// elect chooses among the followers as they stand.
func (in *Input) elect() Step {
	c := in.Decree.Change
	best := in.best(c.Want)
	if best == nil {
		return in.blocked("no follower on timeline %d can be promoted: %s", c.Timeline, in.standing())
	}
	if in.Sync {
		if why := in.incomplete(best); why != "" {
			return in.blocked("durability is sync: %s", why)
		}
	}
	lost := distance(in.end(), best.Received)
	if lost > in.MaxLost {
		return in.blocked("%s lacks %d bytes of what %s had written, failover.max_lost_bytes is %d", best.Address, lost, c.Old, in.MaxLost)
	}
	return in.target(best, lost)
}

func (in *Input) blocked(why string, args ...any) Step {
	return Step{Phase: Choose, Blocked: true, Why: fmt.Sprintf(why, args...)}
}

// target decrees whom to promote. From then on it is this node or none.
func (in *Input) target(n *Node, lost uint64) Step {
	c := *in.Decree.Change
	c.Phase, c.Target, c.Position, c.Lost = Promotion, n.Address, n.Received, lost
	c.End = in.end()
	return in.decide(Choose, "", in.Decree.Timeline, &c, "%s has received up to %v, nobody more", n.Address, n.Received)
}

// end is the furthest position of the old leader's log that anybody is known to have
// seen: the proxies when it still answered, or acknowledged a commit, and every follower,
// also one that does not answer now.
func (in *Input) end() lsn.LSN {
	c := in.Decree.Change
	end := max(c.End, in.Mark, in.acked(c.Timeline))
	for i := range in.Nodes {
		if n := &in.Nodes[i]; in.ours(n) && n.Follower && n.Timeline == c.Timeline {
			end = max(end, n.Received)
		}
	}
	return end
}

// acked is up to where commits on a timeline were acknowledged, as far as is known.
func (in *Input) acked(timeline uint32) (end lsn.LSN) {
	for _, p := range in.Acked {
		if p.Timeline == timeline {
			end = max(end, p.LSN)
		}
	}
	return end
}

// eligible reports whether n could be promoted: a follower of this system that
// answers, on the newest timeline. Whoever is on an older one may have log that the
// newest does not have, and would open a timeline of a number that exists.
func (in *Input) eligible(n *Node) bool {
	unread := n.Unread && n.Refused[StopReceiver] == ""
	return in.ours(n) && n.ok() && n.Follower && !unread && n.Timeline == in.Decree.Change.Timeline && n.Refused[PromoteNode] == ""
}

// best is the eligible node that no eligible other is ahead of; of equals, the one that
// is before the others.
func (in *Input) best(want string) *Node {
	var best *Node
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !in.eligible(n) {
			continue
		}
		if best == nil || n.Received > best.Received || n.Received == best.Received && in.before(n, best, want) {
			best = n
		}
	}
	return best
}

// before reports whether n is preferred to another one that has received as much: the
// wanted one is, then one that is synchronous, then one that is not delayed on purpose, then
// one that has replayed more.
func (in *Input) before(n, other *Node, want string) bool {
	if n.Address == want || other.Address == want {
		return n.Address == want
	}
	if in.Sync {
		now := in.synchronous(in.Decree.Change).Now
		if a, b := contains(now, n.Name), contains(now, other.Name); a != b {
			return a
		}
	}
	if n.Delayed != other.Delayed {
		return other.Delayed
	}
	return n.Replayed > other.Replayed
}

// standing says why each node cannot be promoted.
func (in *Input) standing() string {
	var all []string
	for i := range in.Nodes {
		n := &in.Nodes[i]
		why := ""
		switch {
		case n.Address == in.Decree.Change.Old && !(n.ok() && n.Follower):
			why = "the old leader"
		case !n.ok():
			why = n.Failed
		case !in.ours(n):
			why = "of another system"
		case !n.Follower:
			why = "not a follower"
		case n.Refused[PromoteNode] != "":
			why = n.Refused[PromoteNode]
		case n.Unread:
			why = "has not read all of its own log yet"
		default:
			why = fmt.Sprintf("on timeline %d", n.Timeline)
		}
		all = append(all, n.Address+": "+why)
	}
	return strings.Join(all, "; ")
}

func contains(names []string, name string) bool {
	for _, n := range names {
		if strings.EqualFold(n, name) {
			return true
		}
	}
	return false
}
