package proxy

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/lagwatch"
)

// startElection joins the proxies' election of a coordinator, if the configuration needs one. The
// address of httpListener, which may be nil, is advertised so that other proxies can forward
// commands to this one. electionState is the state received from the old process in a take-over, or
// nil.
func (p *Proxy) startElection(c config.Config, httpListener net.Listener, electionState []byte) (err error) {
	if !c.NeedsElection() {
		p.trySaveStandaloneRecord()
		return nil
	}
	o := c.Cluster.ElectionOptions()
	o.Version, o.Log, o.ListUnchecked = p.version, p.log, failover.ListUncheckedServers
	o.Client = p.advertisedAddress(c, p.clientListener.Addr())
	o.Cancel = o.Client
	if httpListener != nil {
		o.HTTP = p.advertisedAddress(c, httpListener.Addr())
		if c.HTTPTLS {
			o.HTTP = "https://" + o.HTTP
		}
	}
	o.Received = func(from string, packet []byte) {
		if !p.controls.node.Receive(from, packet) {
			p.handleCancelOrDDLNotice(packet)
		}
	}
	o.Seat, o.Guest = electionState, func(message []byte) { p.predecessor.enqueueMessage(handover.KindElection, message) }
	p.election, err = election.Start(o)
	if err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	if record := p.timelineFile.savedRecord(); len(record) > 0 && electionState == nil && keepsStandaloneRecord(&c) {
		if err := restoreStandaloneRecord(p.ctx, p.election, record); err != nil {
			p.election.Stop(p.ctx)
			p.election = nil
			return fmt.Errorf("could not restore the failover state from %s: %w", p.timelineFile.path, err)
		}
	}
	p.trySaveStandaloneRecord()
	p.lease.node.Store(p.election)
	p.startDDLNotices()
	p.lease.stop = make(chan struct{})
	p.lease.forwarder.Go(func() { p.forwardAgreedLeaderToWatcher() }) // stopElection ends the goroutine and waits for it
	return nil
}

// forwardAgreedLeaderToWatcher tells the watcher, which runs the health checks, about each new leader that the
// proxies agree on. It runs until p.lease.stop is closed.
func (p *Proxy) forwardAgreedLeaderToWatcher() {
	var dead, unchecked []string
	promotes := p.currentConfig().Failover.Mode == failover.Promote
	for {
		changed := p.election.Changed()
		s := p.election.State()
		// Exclude the dead servers first: one of them may seem to follow the new leader.
		if now := listDeadAddresses(s); !slices.Equal(now, dead) {
			dead = now
			p.watcher.SetDead(dead)
		}
		if !slices.Equal(s.Unchecked, unchecked) {
			unchecked = s.Unchecked
			p.watcher.SetUnchecked(unchecked)
		}
		d := s.Decree
		p.watcher.Rule(lagwatch.Ruling{Epoch: d.Epoch, System: d.SystemID, Leader: d.Leader, Timeline: d.Timeline, Promotes: promotes})
		select {
		case <-changed:
		case <-p.lease.stop:
			return
		}
	}
}

// writeLeaseSource gives sessions access to the write lease: the time-limited permission to write that
// this proxy gets from the election. Before the election has started there is no lease. Its methods
// are safe for concurrent use.
type writeLeaseSource struct {
	node atomic.Pointer[election.Node]
	// no new writes may start, because this proxy does not know yet whether an operator has paused
	// writes in the cluster
	withheld  atomic.Bool
	stop      chan struct{}
	forwarder sync.WaitGroup
}

// MayWrite reports whether this proxy's write lease allows a new write to start at the given time.
// It also returns the lease's epoch and expiry time.
func (m *writeLeaseSource) MayWrite(now time.Time) (epoch uint64, until time.Time, ok bool) {
	if n := m.node.Load(); n != nil {
		epoch, until, ok = n.MayWrite(now)
		return epoch, until, ok && !m.withheld.Load()
	}
	return 0, time.Time{}, false
}

// MayFinish reports whether a write that started under the lease of the given epoch may still
// complete at the given time.
func (m *writeLeaseSource) MayFinish(epoch uint64, now time.Time) bool {
	n := m.node.Load()
	return n != nil && n.MayFinish(epoch, now)
}

// Acknowledge tells the other proxies that this proxy has stopped writing in all epochs before the
// given one, so that a failover need not wait for its old write lease to expire.
func (m *writeLeaseSource) Acknowledge(epoch uint64) {
	if n := m.node.Load(); n != nil {
		n.Acknowledge(epoch)
	}
}

// handleElectionMessageFromNewProcess handles an election message that the new process of a take-over sent to this
// process.
func (m *writeLeaseSource) handleElectionMessageFromNewProcess(message []byte) {
	if n := m.node.Load(); n != nil {
		n.Hear(message)
	}
}

// handleElectionMessageFromOldProcess handles an election message that the old process of a take-over sent to
// this process.
func (m *writeLeaseSource) handleElectionMessageFromOldProcess(message []byte) {
	if n := m.node.Load(); n != nil {
		n.HearGuest(message)
	}
}

// broadcastToOtherProxies sends a packet to all other proxies. The packet is a cancel request or a notice that a
// client ran DDL. A cancel request goes to all proxies, because only the proxy that has the session
// can check its key.
func (m *writeLeaseSource) broadcastToOtherProxies(packet []byte) {
	if n := m.node.Load(); n != nil {
		_ = n.Forward("", packet) // best effort, like any cancel request
	}
}

// advertisedAddress returns the address at which other hosts reach a listener. For a wildcard
// address it uses the host of cluster.advertise or cluster.bind.
func (p *Proxy) advertisedAddress(c config.Config, listening net.Addr) string {
	a := listening.(*net.TCPAddr)
	if !a.IP.IsUnspecified() {
		return a.String()
	}
	for _, address := range []string{c.Cluster.Advertise, c.Cluster.Bind} {
		host, _, _ := net.SplitHostPort(address)
		if ip := net.ParseIP(host); host != "" && (ip == nil || !ip.IsUnspecified()) {
			_, port, _ := net.SplitHostPort(a.String())
			return net.JoinHostPort(host, port)
		}
	}
	return a.String()
}
