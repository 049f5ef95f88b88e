package failover

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// Declaration is an operator's statement that a server is dead. The plan then acts as if the server
// did not exist, even if it responds again. That matters most for the target of a failover: it may
// have been promoted, and the next target's timeline then gets the same number.
type Declaration struct {
	Address  string   `json:"-"` // a node's address, or the configured name that resolves to it
	Name     string   `json:"name,omitempty"`
	Identity Identity `json:"identity,omitzero"`
	// TargetOn is the timeline from which the server was to be promoted, or 0 if it was not chosen.
	TargetOn uint32 `json:"target_on,omitempty"`
	// LossEpoch is the epoch of the failover in which the operator accepts the loss of synchronous
	// commits that only this server has, or 0.
	LossEpoch uint64 `json:"loss_epoch,omitempty"`
	// RivalAt is where the leader's WAL ended if the server had been promoted in its absence, or zero.
	RivalAt lsn.Position `json:"rival_at,omitzero"`
}

func (d *Declaration) coversAddress(address string) bool {
	return d.Address == address || d.Address == servers.ConfiguredAddress(address)
}

// findDeclaration returns the declaration that covers the server, or nil.
func (in *Input) findDeclaration(s Standby) *Declaration {
	for i := range in.Dead {
		d := &in.Dead[i]
		unidentified := s.Address == "" && s.Identity == Identity{}
		if d.coversAddress(s.Address) || d.Identity.isSameServer(s.Identity) || unidentified && d.Name != "" && strings.EqualFold(d.Name, s.Name) {
			return d
		}
	}
	return nil
}

// isLossAccepted reports whether the current failover may lose commits that only this server has.
func (in *Input) isLossAccepted(s Standby) bool {
	d := in.findDeclaration(s)
	return d != nil && d.LossEpoch == in.Decree.Epoch
}

// markDeadNodes sets Node.Dead on the nodes that the declarations cover.
func (in *Input) markDeadNodes() {
	for i := range in.Nodes {
		n := &in.Nodes[i]
		n.Dead = in.findDeclaration(Standby{Address: n.Address, Identity: n.Identity}) != nil
	}
}

// hideDeadNodes removes the dead nodes from the input. The recorded or former leader stays, as a
// node that has never responded. The caller's slice of nodes is not modified.
func (in *Input) hideDeadNodes() {
	if !slices.ContainsFunc(in.Nodes, func(n Node) bool { return n.Dead }) {
		return
	}
	var kept []Node
	for _, n := range in.Nodes {
		if n.Dead {
			if c := in.Decree.Change; n.Address != in.Decree.Leader && (c == nil || n.Address != c.Old) {
				continue
			}
			n.Seen, n.Failed, n.Streaming, n.Receiving = 0, "declared dead", false, false
		}
		kept = append(kept, n)
	}
	in.Nodes = kept
}

// planReplaceDeadServer begins a failover if the recorded leader is dead, and makes a leader change
// choose again if its target is dead. A switchover continues as a failover, which restores the
// former leader if that is still running.
func (in *Input) planReplaceDeadServer() (Step, bool) {
	d := &in.Decree
	isDead := func(address string) bool {
		return in.findDeclaration(Standby{Address: address, Identity: in.lastKnownIdentity(address)}) != nil
	}
	switch {
	case d.Leader != "" && isDead(d.Leader):
		c := in.newLeaderChange(Failover, d.Leader+" was declared dead")
		return in.newLeaderRecordStep(Fence, "", d.Timeline, c, "%s", c.Why), true
	case d.Leader == "" && d.Change != nil && d.Change.Phase == Promotion && isDead(d.Change.Target):
		return in.newLeaderRecordStep(Choose, "", d.Timeline, d.Change.withoutTarget(), "%s was declared dead: choosing again", d.Change.Target), true
	}
	return Step{}, false
}

// withoutTarget returns the change as it was before its target was chosen.
func (c Change) withoutTarget() *Change {
	c.Trigger, c.Phase, c.Covered, c.TargetRestored = Failover, Fence, c.Position, false
	c.Want, c.Target, c.Position, c.Complete, c.Lost, c.ShutDownAt = "", "", 0, 0, 0, 0
	return &c
}

// planDeclareDead returns the declarations after the server at address is declared dead, and a
// description of the effect for the operator.
func (in Input) planDeclareDead(address string, acceptLoss bool) ([]Declaration, string, error) {
	node, d, err := in.newDeclaration(address)
	if err != nil {
		return nil, "", err
	}
	if why := in.explainWorkingLeader(node); why != "" {
		return nil, "", fmt.Errorf("cannot declare %s dead: %s", address, why)
	}
	others := slices.DeleteFunc(slices.Clone(in.Dead), func(o Declaration) bool { return o.Address == d.Address })
	with := func(d Declaration) []Declaration { return append(slices.Clone(others), d) }
	effect := d.Address + " is declared dead: no proxy uses it, and no failover waits for it or promotes it."
	if d.TargetOn != 0 {
		effect += "\nIt may have been promoted already, so rebuild it from a new base backup before you revive it."
	}
	if older, newer := in.findOpenChoice(); older != nil && in.isServerAt(&node, older.Address) {
		loss := fmt.Sprintf("%s can then become the leader without the commits that %s and its followers have", newer.Address, address)
		if !acceptLoss {
			return nil, "", fmt.Errorf("cannot declare %s dead: %s. To accept that, add --accept-data-loss; otherwise %s", address, loss, seeChoiceRecipe)
		}
		return with(d), effect + "\nDATA LOSS ACCEPTED: " + loss + ".", nil
	}
	leader := in.nodeAt(in.Decree.Leader)
	if !in.Sync || leader != nil && leader.isReachable() && !leader.Follower && leader.Address != node.Address || leader == nil && in.Decree.Change == nil {
		return with(d), effect, nil
	}
	accepting := d
	accepting.LossEpoch = in.Decree.Epoch
	risk := in.explainRiskWith(with(d))
	if leader != nil { // the failover has not begun, so the followers' LSNs are not final
		accepting.LossEpoch++
		risk = "the leader does not respond, and the followers have not been compared yet"
	} else if risk == in.explainRiskWith(with(accepting)) && (risk == "" || !acceptLoss) {
		return with(d), effect, nil // the failover does not depend on this server's WAL
	}
	if !acceptLoss {
		return nil, "", fmt.Errorf("declaring %s dead can lose acknowledged commits, although failover.durability is sync: %s. "+
			"To accept that, run lsnproxy server dead %s --accept-data-loss", address, risk, address)
	}
	return with(accepting), effect + "\nDATA LOSS ACCEPTED: this failover loses any acknowledged commit that " + d.Address + " has and the remaining followers lack.", nil
}

// newDeclaration returns the node at address and a declaration for it. The address may also be one
// that a failover waits for although it is no longer configured.
func (in *Input) newDeclaration(address string) (Node, Declaration, error) {
	node := Node{Address: address}
	c := in.Decree.Change
	named := slices.DeleteFunc(slices.Clone(in.Nodes), func(n Node) bool { return servers.ConfiguredAddress(n.Address) != servers.ConfiguredAddress(address) })
	switch n := in.nodeAt(address); {
	case n != nil:
		node = *n
	case len(named) == 1 && address == servers.ConfiguredAddress(address):
		node = named[0]
	case address != "" && (address == in.Decree.Leader || c != nil && (address == c.Target || address == c.Old) || in.storedIdentity(address) != Identity{}):
	default:
		var all []string
		for i := range in.Nodes {
			all = append(all, in.Nodes[i].Address)
		}
		return node, Declaration{}, fmt.Errorf("%q is not one of the nodes: %s", address, strings.Join(all, ", "))
	}
	d := Declaration{Address: node.Address, Name: node.Name, Identity: in.lastKnownIdentity(node.Address)}
	if len(named) == 1 && named[0].Address == node.Address {
		d.Address = servers.ConfiguredAddress(node.Address) // the server may return under another IP address
	}
	if earlier := in.findDeclaration(Standby{Address: node.Address}); earlier != nil {
		d = *earlier
	}
	if c != nil && c.Phase == Promotion && c.Target == node.Address {
		d.TargetOn = c.Timeline
	}
	if in.hasLedSinceLeader(&node) {
		d.RivalAt = in.findLeaderEnd()
	}
	return node, d, nil
}

// explainWorkingLeader returns why n counts as the working leader, or "" if it does not. One of two
// leaders on the newest timeline does not count, unless it is the recorded one.
func (in *Input) explainWorkingLeader(n Node) string {
	leads := func(n Node) bool {
		return !n.Dead && n.isReachable() && in.inCluster(&n) && !n.Follower && n.Timeline >= in.Decree.Timeline
	}
	hasRival := slices.ContainsFunc(in.Nodes, func(o Node) bool { return leads(o) && !o.isSameServer(&n) && o.Timeline >= n.Timeline })
	recorded := n.Address == in.Decree.Leader
	switch {
	case n.Dead, in.isNowFollower(&n), in.isRival(&n), n.Regressed:
		return ""
	case in.Decree.Leader == "" && in.Decree.Change == nil && in.findOlderLeaderInUse(&n) != nil:
		return ""
	case leads(n) && (recorded || !hasRival):
		return "it is the leader and responds; use lsnproxy switchover, or stop the server first"
	case recorded && in.isLeaderUnlisted():
		if follower := in.findFollowerOfUnlistedLeader(); follower != nil {
			return "it is the leader, and " + follower.Address + " still streams from it"
		}
	case recorded && !in.isLeaderUnreachable():
		return "it is the leader, and a majority of the proxies has not lost contact with it"
	case recorded && in.followerInContactWith(n.Address) != nil:
		return "it is the leader, and " + in.followerInContactWith(n.Address).Address + " still receives its messages"
	}
	return ""
}

// explainRiskWith returns what explainSyncCommitRisk would say in the current failover, given these
// declarations.
func (in Input) explainRiskWith(dead []Declaration) string {
	c := in.Decree.Change
	if in.Decree.Leader != "" || c == nil || c.Trigger == Observed {
		return ""
	}
	in.Dead, in.Nodes = dead, slices.Clone(in.Nodes)
	in.markDeadNodes()
	in.hideDeadNodes()
	if s, ok := in.planReplaceDeadServer(); ok {
		in.Decree = s.Decree
	}
	best := in.findCatchUpSource()
	if in.Decree.Change.Phase == Promotion || in.isOldLeaderBack() {
		return ""
	}
	if best == nil {
		best = &Node{Address: "no follower", Received: in.latestSyncReplicationState(c).Least}
	}
	return in.explainSyncCommitRisk(best)
}

// planRevive returns the declarations after the one for address is withdrawn, and a description of
// the effect for the operator. It refuses a server that is seen to have a timeline of its own.
func (in *Input) planRevive(address string) ([]Declaration, string, error) {
	d := in.findDeclaration(Standby{Address: address})
	if d == nil || address == "" {
		return nil, "", errors.New(address + " is not declared dead")
	}
	effect := d.Address + " is no longer declared dead."
	c := in.Decree.Change
	replaced := in.Decree.Leader != "" || c != nil && c.Phase == Promotion
	checked := false
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if !d.coversAddress(n.Address) || !n.isReachable() {
			continue
		}
		checked = true
		unchanged := n.Identity.isSameServer(d.Identity) && d.Identity.Mark != ""
		ownTimeline := d.TargetOn != 0 && n.Timeline > d.TargetOn && (!n.Follower || !n.Streaming || unchanged)
		rival := !n.Follower && n.Timeline >= in.Decree.Timeline
		if replaced && in.inCluster(n) && (ownTimeline || rival) {
			return nil, "", fmt.Errorf("cannot revive %s: it has its own timeline %d, which may have the same number as one of the leader's; "+
				"rebuild it from a new base backup first", address, n.Timeline)
		}
	}
	if d.TargetOn != 0 && !checked {
		effect += "\nIt does not respond, so the proxies could not verify that it was rebuilt. Do not start it with its old data directory."
	}
	return slices.DeleteFunc(slices.Clone(in.Dead), func(o Declaration) bool { return o.Address == d.Address }), effect, nil
}

// adviseDeclaringDead returns the advice to declare dead the unreachable nodes that a blocked
// failover may be waiting for, or "" if there are none.
func (in *Input) adviseDeclaringDead() string {
	c := in.Decree.Change
	if !in.Sync && !in.RequireAll && in.findFollowerWithLackingCommit() == nil {
		return ""
	}
	var candidates []string
	for i := range in.Nodes {
		if n := &in.Nodes[i]; (n.Dead || !n.isReachable()) && n.Address != c.Old && !in.isLossAccepted(Standby{Address: n.Address}) {
			candidates = append(candidates, n.Address)
		}
	}
	if len(candidates) == 0 && in.Sync && !in.isLossAccepted(Standby{Address: c.Old}) {
		candidates = append(candidates, c.Old)
	}
	if len(candidates) == 0 {
		return ""
	}
	return "if a server is permanently lost, run lsnproxy server dead " + strings.Join(candidates, " or ")
}

// adviseRevivingFollowers returns advice for each dead server that runs as a follower and was never chosen.
// It may have gone on confirming commits, and have their only copy.
func (in *Input) adviseRevivingFollowers() (advice []string) {
	for _, d := range in.Dead {
		if n := in.nodeAt(d.Address); n != nil && d.TargetOn == 0 && d.Address != in.Decree.Change.Old && in.hasUsableWAL(n) {
			advice = append(advice, fmt.Sprintf("if %s was declared dead by mistake, run lsnproxy server revive %[1]s", d.Address))
		}
	}
	return advice
}

// deadServerWarnings returns a warning for each declaration.
func (in *Input) deadServerWarnings() (all []Concern) {
	for _, d := range in.Dead {
		all = append(all, Concern{d.Address, "declared dead", "unless that was a mistake, rebuild the server; then run lsnproxy server revive " + d.Address})
	}
	return all
}
