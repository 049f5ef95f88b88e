package failover

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/topology"
)

// The coordinator runs every step of a failover over its own connections. If it alone is cut off from
// a node, another voter should take its role. These periods are multiples of Timeout.
const (
	transferAfterTimeouts = 2 // how long the other voter must have reached more nodes
	transferRetryTimeouts = 5 // the time between two attempts
)

// coordinatorTransferrer is a Decider that can pass on the coordinator's role.
type coordinatorTransferrer interface{ TransferCoordinator(id string) }

// listReachableNodes returns the addresses of the nodes whose latest health check succeeded.
func (r *Runner) listReachableNodes() (addresses []string) {
	for _, p := range r.allProbes() {
		if n := p.snapshot(); n.isReachable() {
			addresses = append(addresses, n.Address)
		}
	}
	return addresses
}

// findBetterCoordinator returns the ID of a voter that reaches every node that this proxy reaches and
// at least one more, or "". Because of that strict order, the role cannot pass back and forth.
func (in *Input) findBetterCoordinator() (id string) {
	best := in.Sights[0].Reaches
	for _, s := range in.Sights[1:] {
		missesOne := slices.ContainsFunc(best, func(address string) bool { return !slices.Contains(s.Reaches, address) })
		if !missesOne && len(s.Reaches) > len(best) {
			id, best = s.member, s.Reaches
		}
	}
	return id
}

// transferTimer decides when to pass on the coordinator's role.
type transferTimer struct {
	due topology.Instant // 0 while no voter is better
}

// chooseSuccessor returns the voter that should become the coordinator now, or "".
func (t *transferTimer) chooseSuccessor(in *Input) string {
	id := in.findBetterCoordinator()
	switch {
	case id == "":
		t.due = 0
	case t.due == 0:
		t.due = in.Now + topology.Instant(transferAfterTimeouts*in.Timeout)
	case in.Now >= t.due:
		t.due = in.Now + topology.Instant(transferRetryTimeouts*in.Timeout)
		return id
	}
	return ""
}

// transferRoleIfCutOff passes the coordinator's role to a voter that has reached more nodes for a while.
func (r *Runner) transferRoleIfCutOff(in *Input) {
	decider, ok := r.decider.(coordinatorTransferrer)
	if id := r.transfer.chooseSuccessor(in); ok && id != "" {
		r.o.Log.Warn("passing the coordinator's role to a proxy that reaches more nodes", "proxy", id)
		decider.TransferCoordinator(id)
	}
}
