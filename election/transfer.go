package election

// TransferCoordinator asks the voter with the given ID to become the coordinator. It does nothing
// unless this proxy is the coordinator and that voter is alive. It does not wait for the transfer,
// which may fail. This proxy keeps its write lease.
func (n *Node) TransferCoordinator(id string) {
	n.runInStateMachine(func(c *stateMachine) {
		for _, p := range sortedPeers(c.members) {
			if _, votes := c.state.Voters[p.number]; votes && p.id == id && !p.gone && c.isRaftLeader() {
				c.runWithRaftPanicRecovery(func() { c.raft.TransferLeader(p.number) })
			}
		}
	})
}
