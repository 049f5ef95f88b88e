package election

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"go.etcd.io/raft/v3"
)

// VoteAlone makes this proxy the only voter. This is the only way to resume writes after a majority
// of the voters is lost permanently. The proxy keeps its state but starts a new cluster, so the old
// voters can rejoin only with an empty data directory. The operator must ensure that they do not
// return with their old data.
func (n *Node) VoteAlone(ctx context.Context) error {
	return n.VoteAloneIf(ctx, func(Decree) error { return nil })
}

// VoteAloneIf is like VoteAlone, but changes nothing if check fails for the leader record that the proxy would keep.
// That function must not block.
func (n *Node) VoteAloneIf(ctx context.Context, check func(Decree) error) error {
	if n.options.Bind == "" {
		return errors.New("this proxy is standalone")
	}
	var refused error
	err := n.submitAndWait(ctx, func(c *stateMachine) requestID {
		refused = c.becomeOnlyVoter(check)
		return c.newCompletedRequest()
	})
	return errors.Join(refused, err)
}

func (c *stateMachine) becomeOnlyVoter(check func(Decree) error) error {
	present, absent := c.splitVotersByLiveness()
	switch id := c.coordinatorID(); {
	case c.diskFailure != nil:
		return errors.New(c.diskFailure.describe())
	case c.self.cluster == 0:
		return errors.New("this proxy is not in a cluster, so it has no state to continue from")
	case id != "":
		return fmt.Errorf("%s is the coordinator: use lsnproxy voter remove to remove the lost voters", id)
	case len(present) > len(absent):
		return fmt.Errorf("a majority of the voters is present (%s) and will elect a coordinator; if one of them has just failed, try again in 15 s", strings.Join(present, ", "))
	case c.findMemberOfOtherCluster() != "":
		return fmt.Errorf("%s is in another cluster: start this proxy with an empty cluster.data, then run lsnproxy voter add %s", c.findMemberOfOtherCluster(), c.self.id)
	case len(c.knownVoters()) == 0 && slices.ContainsFunc(sortedPeers(c.members), func(p peer) bool { return !p.gone && p.cluster == c.self.cluster }):
		return errors.New("this proxy has restarted without a vote, so it has no state: run the command on another proxy, or stop the others if none has any")
	case c.pickProxyForQuorumRecovery(present) != c.self.id:
		return fmt.Errorf("%s is a voter and has more complete state: run the command on that proxy", c.pickProxyForQuorumRecovery(present))
	}
	r := c.applyRestOfLog(c.state)
	if _, votes := c.knownVoters()[c.self.number]; !votes {
		r.Maintenance = c.notice.maintenance
	}
	r.Voters = map[uint64]string{c.self.number: c.self.id}
	r.Hold = max(r.Hold, c.hold)
	r.SyncSet, r.Dead = storedSyncSet{}, c.mergeDeadServers(r.Dead) // the lost voters may have had a newer synchronous set
	if d := c.client.decree; d.Epoch > r.Decree.Epoch || d.Epoch == r.Decree.Epoch && d.Leader != r.Decree.Leader {
		r.Decree = d // this proxy has learned of a newer leader record from the coordinator, outside Raft
	}
	if err := check(r.Decree); err != nil {
		return err
	}
	c.failRequests(ErrUnknown)
	c.bootstrap.Founder, c.bootstrap.Serial = c.self.number, c.bootstrap.Serial+1
	c.notice, c.names, c.storage = receivedNotice{}, map[uint64]string{}, raft.NewMemoryStorage()
	c.initCluster(r, deriveClusterID(c.bootstrap.Founder, c.bootstrap.Serial))
	return nil
}

// applyRestOfLog applies to r the commands that this proxy has stored, but does not know to be committed. After a restart those
// can be all of a term's, and the lost voters may have acted on any of them.
func (c *stateMachine) applyRestOfLog(r replicatedState) replicatedState {
	last, err := c.storage.LastIndex()
	if must(err); last <= c.applied {
		return r
	}
	entries, err := c.storage.Entries(c.applied+1, last+1, math.MaxUint64)
	must(err)
	for _, e := range entries {
		if d, err := decodeEntry(e); err == nil && d.change == nil {
			_ = r.apply(d.command) // a command that fails changes nothing
		}
	}
	return r
}

// pickProxyForQuorumRecovery returns the ID of the proxy that the operator should make the only voter after
// a majority is lost. That is this proxy if it is a voter or no voter is alive, and otherwise the
// first live voter.
func (c *stateMachine) pickProxyForQuorumRecovery(present []string) string {
	if _, votes := c.knownVoters()[c.self.number]; votes || len(present) == 0 {
		return c.self.id
	}
	return present[0]
}

// findMemberOfOtherCluster returns the ID of a live member that belongs to another cluster, or "".
func (c *stateMachine) findMemberOfOtherCluster() string {
	for _, p := range sortedPeers(c.members) {
		if !p.gone && p.cluster != 0 && p.cluster != c.self.cluster {
			return p.id
		}
	}
	return ""
}

// maySwitchCluster reports whether this proxy may leave its cluster and join the given one. It may
// if its own cluster has no coordinator and it has never taken part in that cluster's Raft group.
func (c *stateMachine) maySwitchCluster(other uint64) bool {
	return c.self.cluster != 0 && other != 0 && other != c.self.cluster && c.coordinatorID() == "" &&
		len(c.state.Voters) == 0 && c.raft.BasicStatus().GetTerm() == 0
}
