package lagwatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A sample describes only the server at the other end of the monitor connection. A DNS name, a
// virtual address or a load balancer can send other connections elsewhere. So every new connection
// queries its server's identity, and is used only if that matches the identity in the View (see
// Verifier). Correctness depends on this check alone. The rest of this file diagnoses a failed
// check:
//
//   - The monitor connection is dead. The server was restarted or replaced, and the watcher
//     reconnects.
//   - The monitor connection is alive, and all new connections reach one other server. The address
//     has moved. The watcher has the connections to the old server closed, and then reconnects.
//   - New connections reach different servers. The node is Ambiguous and is not used until they all
//     reach the same server.

const (
	startProbes        = 2           // number of test connections that confirm a node's identity before its first use
	roundProbes        = 8           // number of test connections in one round of identity checks
	probeRoundInterval = time.Second // time between rounds of test connections while a node's address leads to several servers
	// number of consecutive rounds of test connections that must reach the same server before an
	// ambiguous address is used again
	agreeingRounds = 3
)

// identityMismatch describes a connection that reached a different server than the one that the watcher
// samples at that address.
type identityMismatch struct {
	server   servers.Identity
	dialedAt topology.Instant // taken just before the connection was opened
}

// errReconnect ends a monitor connection that no longer reaches the same server as new connections
// do.
var errReconnect = errors.New("the address leads to another server")

// Verifier returns a function that checks the server identity of one connection to a node. Call
// Verifier before opening the connection. If the identity differs from that of the server that the
// watcher samples at the node's address, the function returns servers.ErrWrongServer and makes the
// watcher investigate. The function does not block, and may be called repeatedly for as long as the
// connection lives.
func (w *Watcher) Verifier(node int) func(servers.Identity) error {
	dialed := topology.Now()
	return func(server servers.Identity) error {
		switch {
		case w.Watches(node, server):
			return nil
		case server.Physical != nil:
			w.Doubt(node)
		default:
			(*w.nodes.Load())[node].reportIdentityMismatch(identityMismatch{server, dialed})
		}
		return servers.ErrWrongServer
	}
}

// Watches reports whether the given identity is that of the server that the watcher currently
// samples at the node's address.
func (w *Watcher) Watches(node int, server servers.Identity) bool {
	v := w.board.View()
	n := &v.Nodes[node]
	if p := server.Physical; p != nil {
		return n.Run != 0 && p.System == v.System && p.Timeline == v.TimelineNumber(n.Position.Timeline) && !(p.Standby && n.Role == topology.RoleLeader)
	}
	return n.Run != 0 && n.Run == server.Run && n.Port == server.Port
}

// OnServerChange registers a function that closes all connections to a node. The watcher calls it
// when it stops watching the server at the node's address, and samples the next server only after
// the function has returned. So a sample of the new server is never assumed to cover a read or
// write on the old server. The function is not called on an event loop.
func (w *Watcher) OnServerChange(closeConnections func(node int)) {
	w.onChange.Store(&closeConnections)
}

// reportIdentityMismatch records m and wakes the node's task to investigate it. Any goroutine may call it.
func (n *nodeMonitor) reportIdentityMismatch(m identityMismatch) {
	n.mismatch.Store(&m)
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.waker.Wake()
}

// recordConnectedServer records the server that a new monitoring connection has reached as the node's server.
// If that is a different server than before, all connections to the previous one are closed.
func (n *nodeMonitor) recordConnectedServer(ctx context.Context, l *monitorConn, s *sample) error {
	first, changed := n.server == servers.Identity{}, n.server != l.server
	peer := l.conn.Peer.String()
	switch {
	case first || !changed:
	case n.departed || peer != n.peer:
		s.moved = true
		n.w.currentOptions().Log.Warn("node address moved to another server", "node", n.address,
			"server", l.server.String(), "peer", peer, "was", n.server.String(), "was_peer", n.peer)
	default:
		n.w.currentOptions().Log.Info("server restarted", "node", n.address, "server", l.server.String())
	}
	n.server, n.peer, n.departed = l.server, peer, false
	if changed {
		// The previous server may still be running although its monitor connection has failed.
		n.publishViewChange(func(_ *viewBuilder, v *topology.View) { v.Nodes[n.id].Run = 0 })
		n.closeConnections()
		s.connOpenedAt = topology.Now()
	}
	if !first {
		return nil
	}
	// The first sample can determine the cluster's system identifier, so confirm that the address
	// leads to only one server.
	if seen, _ := n.probeServerIdentities(ctx, l.server, startProbes); len(seen) > 0 && seen[len(seen)-1] != l.server {
		return n.investigateIdentityMismatch(ctx, l, seen[len(seen)-1])
	}
	return nil
}

// handleReportedIdentityMismatch investigates the latest report, if any, that a connection to the node reached an
// unexpected server. After an error the caller must close the monitoring connection l.
func (n *nodeMonitor) handleReportedIdentityMismatch(ctx context.Context, l *monitorConn) error {
	m := n.mismatch.Swap(nil)
	if m == nil || m.server == l.server || m.dialedAt < l.opened { // a connection older than l may have reached the previous server
		return nil
	}
	return n.investigateIdentityMismatch(ctx, l, m.server)
}

// investigateIdentityMismatch finds out why a new connection reached a different server than the monitoring
// connection l did, and updates the View. It always returns an error, after which the caller must
// close l.
func (n *nodeMonitor) investigateIdentityMismatch(ctx context.Context, l *monitorConn, other servers.Identity) error {
	switch now, err := l.queryIdentity(); {
	case err != nil:
		return err
	case now != l.server: // an intermediate pooler kept the connection open across a server restart
		return errReconnect
	}
	seen, _ := n.probeServerIdentities(ctx, other, roundProbes)
	found := appendUnique([]servers.Identity{other}, seen)
	n.departed = true
	if len(found) == 1 {
		n.stopUsingServer(found, failure{moving: true, detail: "the address has moved to another server, " + other.String()})
		return errReconnect
	}
	n.stopUsingServer(found, newAmbiguousAddressFailure(appendUnique([]servers.Identity{l.server}, found)))
	l.close()
	n.connected.Store(false)
	return n.waitUntilAddressReachesOneServer(ctx)
}

// newAmbiguousAddressFailure returns the failure to report for a node whose address leads to all of the given
// servers.
func newAmbiguousAddressFailure(found []servers.Identity) failure {
	names := make([]string, len(found))
	for i, server := range found {
		names[i] = server.String()
	}
	return failure{
		ambiguous: true,
		detail:    "the address leads to several servers (" + strings.Join(names, "; ") + ")",
	}
}

// stopUsingServer stops all use, through this node, of the server that the watcher has been sampling.
// The argument others lists the servers that were found at the same address while that server was
// running.
func (n *nodeMonitor) stopUsingServer(others []servers.Identity, f failure) {
	n.publishViewChange(func(b *viewBuilder, v *topology.View) { b.forgetServerOfNode(v, n.id, others, f) })
	n.closeConnections()
}

// closeConnections calls the function that OnServerChange registered, off the event loop, and waits
// for it.
func (n *nodeMonitor) closeConnections() {
	if closeConnections := n.w.onChange.Load(); closeConnections != nil {
		n.task.Offload(func() { (*closeConnections)(n.id) })
	}
}

// waitUntilAddressReachesOneServer keeps opening test connections to a node whose address leads to several servers.
// When they consistently reach one server, it returns errReconnect. If none of them connects, it
// returns the connection error.
func (n *nodeMonitor) waitUntilAddressReachesOneServer(ctx context.Context) error {
	var last servers.Identity
	for agreed := 0; agreed < agreeingRounds; {
		if n.sleep(probeRoundInterval); !n.isRunning() {
			return errReconnect
		}
		seen, err := n.probeServerIdentities(ctx, servers.Identity{}, roundProbes)
		switch found := appendUnique(nil, seen); {
		case len(found) == 0:
			return err
		case len(found) > 1:
			agreed = 0
		case found[0] == last:
			agreed++
		default:
			agreed, last = 1, found[0]
		}
	}
	n.w.currentOptions().Log.Info("node address leads to one server again", "node", n.address, "server", last.String())
	return errReconnect
}

// probeServerIdentities opens up to count connections and returns the server identity of each. It stops
// at an error, or at the first identity that differs from the expected one. If the expected
// identity is zero, the first identity found is expected. The connections stay open until the end,
// because a least-connections load balancer would otherwise choose the same server each time.
func (n *nodeMonitor) probeServerIdentities(ctx context.Context, expected servers.Identity, count int) (seen []servers.Identity, err error) {
	n.task.Offload(func() {
		for range count {
			var l *monitorConn
			if l, err = dialAndQueryIdentity(ctx, n.address, n.w.currentOptions(), nil); err != nil {
				err = wrapLoginError(err)
				return
			}
			defer l.close()
			seen = append(seen, l.server)
			if expected == (servers.Identity{}) {
				expected = l.server
			}
			if l.server != expected {
				return
			}
		}
	})
	return seen, err
}

// appendUnique appends the given identities to list, skipping those that it already contains.
func appendUnique(list, more []servers.Identity) []servers.Identity {
	for _, server := range more {
		if !slices.Contains(list, server) {
			list = append(list, server)
		}
	}
	return list
}

// dialAndQueryIdentity is like dial, but also queries the server's identity and stores it in the
// connection.
func dialAndQueryIdentity(ctx context.Context, address string, o *Options, extraParams map[string]string) (*monitorConn, error) {
	l, err := dial(ctx, address, o, extraParams)
	if err != nil {
		return nil, err
	}
	release := l.closeOnCancel(ctx)
	l.server, err = l.queryIdentity()
	if release(); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

// queryIdentity returns the identity of the connection's server.
func (l *monitorConn) queryIdentity() (servers.Identity, error) {
	row, err := l.queryRow(servers.IdentityQuery)
	if err != nil {
		return servers.Identity{}, err
	}
	return servers.ParseIdentity(row)
}

// leaderCopies lists servers that were found at the leader's address while the leader of a timeline
// was running. If such a server claims to lead the same timeline, it was started from a copy of the
// leader's files without a promotion. Its LSNs have the same values as the leader's but refer to
// different WAL, so tokens and followers' positions are meaningless there, and lost writes cannot
// be detected.
type leaderCopies struct {
	timeline uint32
	runs     []int64
}

// maxCopies limits the number of servers in leaderCopies.
const maxCopies = 64

// forgetServerOfNode records that a node's address no longer leads to the server that was sampled there.
// If that server is the leader, the other servers found at the address are remembered as possible
// copies of it.
func (b *viewBuilder) forgetServerOfNode(v *topology.View, id int, others []servers.Identity, f failure) {
	r := &b.nodes[id]
	if v.Leader != topology.NoLeader && r.isSameServer(&b.nodes[v.Leader]) {
		if b.copies.timeline != r.position.Timeline {
			b.copies = leaderCopies{timeline: r.position.Timeline}
		}
		for _, other := range others {
			if other.Run != r.run && !slices.Contains(b.copies.runs, other.Run) {
				b.copies.runs = append(b.copies.runs, other.Run)
			}
		}
		b.copies.runs = b.copies.runs[max(0, len(b.copies.runs)-maxCopies):]
		v.Copies, v.CopiesOf = slices.Clone(b.copies.runs), b.copies.timeline
	}
	r.run, v.Nodes[id].Run, v.Nodes[id].Role = 0, 0, topology.RoleUnknown
	r.lagStatus, r.reason = lagStatus{}, lagNotMeasured
	b.applyFailure(v, id, f)
}

// isUnpromotedCopyOfLeader reports whether the node claims to lead a timeline that another server was leading
// at the same time.
func (b *viewBuilder) isUnpromotedCopyOfLeader(r *nodeRecord) bool {
	return r.leader && r.position.Timeline == b.copies.timeline && slices.Contains(b.copies.runs, r.run)
}

func describeUnpromotedLeaderCopy(timeline uint32) string {
	return fmt.Sprintf("runs as a primary on timeline %d, as another server did at the same time; it is a copy that was not promoted", timeline)
}
