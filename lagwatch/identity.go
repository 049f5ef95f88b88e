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

// A sample describes only the server at the other end of the watcher's connection. A DNS name, a virtual
// address or a balancer can send other connections elsewhere. So every connection reports its server's
// identity when it is opened, and is used only if that is the identity in the View (Verifier). Correctness
// depends on that check alone. The rest of this file finds out why a check failed:
//
//   - The watcher's own connection is dead. The server was restarted or replaced, and the watcher reconnects.
//   - It is alive, and all new connections reach one other server. The address has moved. The watcher has
//     the connections to the old server closed, and then reconnects.
//   - New connections reach different servers. The node is Ambiguous and is not used until they agree.

const (
	startProbes        = 2           // connections that are compared with a node's first one before it is used
	roundProbes        = 8           // connections in one round of probes
	probeRoundInterval = time.Second // between rounds while a node is Ambiguous
	agreeingRounds     = 3           // consecutive rounds that must agree before it is used again
)

// mismatch is a connection that reached another server than the watched one.
type mismatch struct {
	server   servers.Identity
	dialedAt topology.Instant // before the connection was opened
}

// errReconnect ends a link that no longer reaches the same server as new connections do.
var errReconnect = errors.New("the address leads to another server")

// Verifier returns the check for one connection to a node, which the caller opens afterwards. The check returns
// servers.ErrWrongServer unless the identity is that of the server that is being watched, and then makes the
// watcher investigate. It does not block, and it may be repeated for as long as the connection lives.
func (w *Watcher) Verifier(node int) func(servers.Identity) error {
	dialed := topology.Now()
	return func(server servers.Identity) error {
		switch {
		case w.Watches(node, server):
			return nil
		case server.Physical != nil:
			w.Doubt(node)
		default:
			(*w.nodes.Load())[node].reportMismatch(mismatch{server, dialed})
		}
		return servers.ErrWrongServer
	}
}

// Watches reports whether server is the one that is being watched at a node's address.
func (w *Watcher) Watches(node int, server servers.Identity) bool {
	v := w.board.View()
	n := &v.Nodes[node]
	if p := server.Physical; p != nil {
		return n.Run != 0 && p.System == v.System && p.Timeline == n.Position.Timeline && !(p.Standby && n.Role == topology.RoleLeader)
	}
	return n.Run != 0 && n.Run == server.Run && n.Port == server.Port
}

// OnServerChange registers a function that closes all connections to a node. The watcher calls it when it stops
// watching the server at the node's address, and samples the next server only after it has returned. So a sample
// of the new server is never taken to cover a read or a write on the old one. It is not called on a loop.
func (w *Watcher) OnServerChange(closeConnections func(node int)) {
	w.onChange.Store(&closeConnections)
}

// reportMismatch wakes the node's task to investigate. Any goroutine may call it.
func (n *node) reportMismatch(m mismatch) {
	n.mismatch.Store(&m)
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	n.waker.Wake()
}

// adoptServer makes the server of a new link the watched one.
func (n *node) adoptServer(ctx context.Context, l *monitorConn, s *sample) error {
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
		// The previous server may be alive although its link has failed.
		n.publish(func(_ *viewBuilder, v *topology.View) { v.Nodes[n.id].Run = 0 })
		n.closeConnections()
		s.connOpenedAt = topology.Now()
	}
	if !first {
		return nil
	}
	// The first sample can settle the cluster's system identifier, so it must not come from an arbitrary server.
	if seen, _ := n.probeIdentities(ctx, l.server, startProbes); len(seen) > 0 && seen[len(seen)-1] != l.server {
		return n.investigateMismatch(ctx, l, seen[len(seen)-1])
	}
	return nil
}

// checkMismatch investigates a reported mismatch. An error ends the link.
func (n *node) checkMismatch(ctx context.Context, l *monitorConn) error {
	m := n.mismatch.Swap(nil)
	if m == nil || m.server == l.server || m.dialedAt < l.opened { // an older connection may have reached the previous server
		return nil
	}
	return n.investigateMismatch(ctx, l, m.server)
}

// investigateMismatch finds out why a new connection reached another server than l. It always ends the link.
func (n *node) investigateMismatch(ctx context.Context, l *monitorConn, other servers.Identity) error {
	switch now, err := l.queryIdentity(); {
	case err != nil:
		return err
	case now != l.server: // a pooler has kept the link open through a restart
		return errReconnect
	}
	seen, _ := n.probeIdentities(ctx, other, roundProbes)
	found := appendUnique([]servers.Identity{other}, seen)
	n.departed = true
	if len(found) == 1 {
		n.abandonServer(found, failure{moving: true, detail: "the address has moved to another server, " + other.String()})
		return errReconnect
	}
	n.abandonServer(found, ambiguousFailure(appendUnique([]servers.Identity{l.server}, found)))
	l.close()
	n.connected.Store(false)
	return n.awaitOneServer(ctx)
}

// ambiguousFailure describes an address that leads to all of these servers.
func ambiguousFailure(found []servers.Identity) failure {
	names := make([]string, len(found))
	for i, server := range found {
		names[i] = server.String()
	}
	return failure{
		ambiguous: true,
		detail:    "the address leads to several servers (" + strings.Join(names, "; ") + ")",
	}
}

// abandonServer stops all use of the watched server through this node. others were running at the same time.
func (n *node) abandonServer(others []servers.Identity, f failure) {
	n.publish(func(b *viewBuilder, v *topology.View) { b.detachServer(v, n.id, others, f) })
	n.closeConnections()
}

func (n *node) closeConnections() {
	if closeConnections := n.w.onChange.Load(); closeConnections != nil {
		n.task.Offload(func() { (*closeConnections)(n.id) })
	}
}

// awaitOneServer probes an Ambiguous node until its address leads to one server, or to none.
func (n *node) awaitOneServer(ctx context.Context) error {
	var last servers.Identity
	for agreed := 0; agreed < agreeingRounds; {
		if n.sleep(probeRoundInterval); !n.isRunning() {
			return errReconnect
		}
		seen, err := n.probeIdentities(ctx, servers.Identity{}, roundProbes)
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

// probeIdentities opens up to count connections and returns the identity of each. It stops after an error, and after
// a server that differs from expected, which is the first one if it is zero. The connections stay open until
// the end, or a balancer that prefers the least used server would choose the same one each time.
func (n *node) probeIdentities(ctx context.Context, expected servers.Identity, count int) (seen []servers.Identity, err error) {
	n.task.Offload(func() {
		for range count {
			var l *monitorConn
			if l, err = dialIdentified(ctx, n.address, n.w.currentOptions(), nil); err != nil {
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

// appendUnique appends the servers that list does not contain yet.
func appendUnique(list, more []servers.Identity) []servers.Identity {
	for _, server := range more {
		if !slices.Contains(list, server) {
			list = append(list, server)
		}
	}
	return list
}

// dialIdentified is dial, and sets the link's server.
func dialIdentified(ctx context.Context, address string, o *Options, extraParams map[string]string) (*monitorConn, error) {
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

// queryIdentity asks the link's server for its identity.
func (l *monitorConn) queryIdentity() (servers.Identity, error) {
	row, err := l.queryRow(servers.IdentityQuery)
	if err != nil {
		return servers.Identity{}, err
	}
	return servers.ParseIdentity(row)
}

// leaderCopies are servers that ran at the same time as the leader of a timeline, at the leader's address. One
// that claims to lead the same timeline was started from a copy of the leader's files without a promotion. Its
// LSNs have the same numbers as the leader's and stand for other WAL, so neither tokens nor followers' positions
// mean anything there, and lost writes cannot be detected.
type leaderCopies struct {
	timeline uint32
	runs     []int64
}

// maxCopies is how many are remembered.
const maxCopies = 64

// detachServer records that node id no longer stands for the server that was sampled there.
func (b *viewBuilder) detachServer(v *topology.View, id int, others []servers.Identity, f failure) {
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
	}
	r.run, v.Nodes[id].Run, v.Nodes[id].Role = 0, 0, topology.RoleUnknown
	r.lagStatus, r.reason = lagStatus{}, lagNotMeasured
	b.applyFailure(v, id, f)
}

// isLeaderCopy reports whether the node claims to lead a timeline that another server was leading at the same time.
func (b *viewBuilder) isLeaderCopy(r *nodeRecord) bool {
	return r.leader && r.position.Timeline == b.copies.timeline && slices.Contains(b.copies.runs, r.run)
}

func leaderCopyDetail(timeline uint32) string {
	return fmt.Sprintf("claims to lead timeline %d, which another server was leading at the same time: it is a copy that was not promoted", timeline)
}
