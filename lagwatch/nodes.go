package lagwatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// newNodeMonitor returns the monitor for one server. Health checks begin when its start method is called.
func (w *Watcher) newNodeMonitor(id int, address string) *nodeMonitor {
	loops := w.engine.Loops()
	n := &nodeMonitor{w: w, id: id, address: address, loop: loops[id%len(loops)], connectProbe: connectProbe{probeNow: make(chan struct{}, 1)}}
	n.pingNow = make(chan struct{}, 1)
	n.ctx, n.cancel = context.WithCancel(w.ctx)
	return n
}

// start launches the node's sampling task and its probe and ping goroutines. They end with the node's
// context, and Watcher.Close waits for them.
func (n *nodeMonitor) start() {
	n.w.workers.Add(1)
	if !n.loop.Post(func() { n.loop.Start(n) }) { // the event loop has already stopped
		n.w.workers.Done()
	}
	n.w.workers.Go(func() { n.runTestConnectionLoop(n.ctx) })
	n.w.workers.Go(func() { n.runPingLoop(n.ctx) })
}

// publishViewChange applies the change function to the View and publishes the result, unless the node has
// been removed.
func (n *nodeMonitor) publishViewChange(change func(b *viewBuilder, v *topology.View)) {
	n.w.updateAndPublishView(n.wrapToSkipIfRemoved(change))
}

// wrapToSkipIfRemoved wraps the change function so that it does nothing once the node has been removed.
func (n *nodeMonitor) wrapToSkipIfRemoved(change func(b *viewBuilder, v *topology.View)) func(*viewBuilder, *topology.View) {
	return func(b *viewBuilder, v *topology.View) {
		if !n.removed {
			change(b, v)
		}
	}
}

// SetNodes replaces the set of watched addresses. A node that is no longer listed stays in the View
// as topology.Removed. If its address is listed again it gets the same ID, unless the ID has been
// reused (see Options.Forget). On error the set of nodes is unchanged.
func (w *Watcher) SetNodes(addresses []string) error {
	w.lifecycle.Lock()
	defer w.lifecycle.Unlock()
	if w.ctx.Err() != nil {
		return errors.New("the watcher is closed")
	}
	nodes := slices.Clone(*w.nodes.Load())
	ids, err := w.assignNodeIDs(nodes, addresses)
	if err != nil {
		return err
	}
	var removed, added []*nodeMonitor
	for _, n := range nodes {
		if !n.removed && !slices.Contains(addresses, n.address) {
			removed = append(removed, n)
		}
	}
	for i, id := range ids {
		if id < len(nodes) && !nodes[id].removed {
			continue
		}
		if id == len(nodes) {
			nodes = append(nodes, nil)
		}
		nodes[id] = w.newNodeMonitor(id, addresses[i])
		added = append(added, nodes[id])
	}
	if len(removed)+len(added) > 0 {
		w.nodes.Store(&nodes) // must happen before a View contains the new IDs
		w.applyNodeChanges(removed, added)
	}
	return nil
}

// assignNodeIDs returns a node ID for each address. An address keeps the ID that it has or once had.
// Otherwise it gets the reclaimed ID of a removed node, or else a new ID. It is an error if more
// than topology.MaxNodes IDs are needed.
func (w *Watcher) assignNodeIDs(nodes []*nodeMonitor, addresses []string) ([]int, error) {
	ids, next := make([]int, len(addresses)), len(nodes)
	for i, address := range addresses {
		ids[i] = slices.IndexFunc(nodes, func(n *nodeMonitor) bool { return n.address == address })
	}
	for i := range ids {
		if ids[i] < 0 {
			ids[i] = slices.IndexFunc(nodes, func(n *nodeMonitor) bool { return !slices.Contains(ids, n.id) && w.tryReclaimNodeID(n) })
		}
		if ids[i] < 0 {
			ids[i] = next
			next++
		}
	}
	if next > topology.MaxNodes {
		return nil, fmt.Errorf("too many nodes: the limit is %d, including removed nodes that are still in use", topology.MaxNodes)
	}
	return ids, nil
}

// idReuseDelay is how long a node must have been removed before its ID may be reused. By then no
// request that chose the node is still in progress, and every commit that was visible on the node
// is visible on the leader.
const idReuseDelay = 5 * time.Second

// tryReclaimNodeID reports whether the ID of n may be reused. If the node has been removed for long
// enough, it calls Options.Forget to release the node's resources.
func (w *Watcher) tryReclaimNodeID(n *nodeMonitor) bool {
	forget := w.currentOptions().Forget
	if forget == nil || !n.removed || topology.Now().Since(n.removedAt) < idReuseDelay {
		return false
	}
	w.mu.Lock()
	remembered := w.mu.builder.isFormerLeader(w.board.View(), n.id)
	w.mu.Unlock()
	return !remembered && forget(n.id)
}

// isFormerLeader reports whether node id is still referenced as a current or former leader.
func (b *viewBuilder) isFormerLeader(v *topology.View, id int) bool {
	return b.lastLeader.node == id || b.leaderHistory.node == id && len(b.leaderHistory.marks) > 0 ||
		slices.ContainsFunc(v.Reigns, func(r topology.Reign) bool { return r.Node == id })
}

// applyNodeChanges publishes a View with the nodes removed and added. It then stops sampling the
// removed nodes and starts sampling the added ones.
func (w *Watcher) applyNodeChanges(removed, added []*nodeMonitor) {
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) {
		for _, n := range removed {
			n.removed, n.removedAt = true, topology.Now()
			b.removeNode(v, n.id)
		}
		for _, n := range added {
			b.addNode(v, n.id, n.address)
		}
		b.shares = w.currentOptions().loadBalancingSettings(v)
		b.deduplicateNodes(v)
		b.updateLeader(v)
		b.updateNodeStates(v)
	})
	for _, n := range removed {
		w.currentOptions().Log.Info("node removed", "node", n.address)
		n.cancel()
		n.loop.Post(n.interrupt)
	}
	for _, n := range added {
		w.currentOptions().Log.Info("node added", "node", n.address)
		if w.lifecycle.started {
			n.start()
		}
	}
}

// addNode adds a node to the builder and to v, or resets the entry of a reused ID.
func (b *viewBuilder) addNode(v *topology.View, id int, address string) {
	if id == len(v.Nodes) {
		v.Nodes, b.nodes = append(v.Nodes, topology.Node{}), append(b.nodes, nodeRecord{})
	}
	v.Nodes[id], b.nodes[id] = topology.Node{ID: id, Address: address, Share: 1}, nodeRecord{canonicalID: id}
}

// removeNode marks a node as removed. The highest timeline seen is kept, even if this node reported
// it.
func (b *viewBuilder) removeNode(v *topology.View, id int) {
	if v.Leader == id {
		v.Leader = topology.NoLeader
	}
	v.Nodes[id], b.nodes[id] = topology.Node{ID: id, Address: v.Nodes[id].Address}, nodeRecord{checked: true, removed: true, canonicalID: id}
}
