package proxy

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/lagwatch"
)

// startElection joins the election of a coordinator, if the configuration needs one. httpListener
// is advertised to the other proxies for forwarded commands, and may be nil. electionState is what
// the old process handed over in a take-over, or nil.
func (p *Proxy) startElection(c config.Config, httpListener net.Listener, electionState []byte) (err error) {
	if !c.NeedsElection() {
		return nil
	}
	o := c.Cluster.ElectionOptions()
	o.Version, o.Log = p.version, p.log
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
			p.receivePacket(packet)
		}
	}
	o.Seat, o.Guest = electionState, func(message []byte) { p.predecessor.enqueue(handover.KindElection, message) }
	p.election, err = election.Start(o)
	if err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	p.lease.node.Store(p.election)
	p.startDDLNotices()
	p.lease.stop = make(chan struct{})
	p.lease.forwarder.Go(func() { p.forwardDecrees() }) // stopElection ends the goroutine and waits for it
	return nil
}

// forwardDecrees passes each new decree (the agreed leader record) to the watcher until
// p.lease.stop is closed.
func (p *Proxy) forwardDecrees() {
	for {
		changed := p.election.Changed()
		d := p.election.State().Decree
		p.watcher.Rule(lagwatch.Ruling{Epoch: d.Epoch, Leader: d.Leader, Timeline: d.Timeline})
		select {
		case <-changed:
		case <-p.lease.stop:
			return
		}
	}
}

// leaseSource gives sessions the write lease that this proxy gets from the election. Before the
// election has started there is no lease. Its methods are safe for concurrent use.
type leaseSource struct {
	node      atomic.Pointer[election.Node]
	withheld  atomic.Bool // no new writes may start, because the controls of the cluster are not known yet
	stop      chan struct{}
	forwarder sync.WaitGroup
}

// MayWrite implements session.Mandate.
func (m *leaseSource) MayWrite(now time.Time) (epoch uint64, until time.Time, ok bool) {
	if n := m.node.Load(); n != nil {
		epoch, until, ok = n.MayWrite(now)
		return epoch, until, ok && !m.withheld.Load()
	}
	return 0, time.Time{}, false
}

// MayFinish implements session.Mandate.
func (m *leaseSource) MayFinish(epoch uint64, now time.Time) bool {
	n := m.node.Load()
	return n != nil && n.MayFinish(epoch, now)
}

// Acknowledge implements session.Mandate.
func (m *leaseSource) Acknowledge(epoch uint64) {
	if n := m.node.Load(); n != nil {
		n.Acknowledge(epoch)
	}
}

// receiveFromSuccessor passes an election message from the new process of a take-over to the
// election node.
func (m *leaseSource) receiveFromSuccessor(message []byte) {
	if n := m.node.Load(); n != nil {
		n.Hear(message)
	}
}

// receiveFromPredecessor passes an election message from the old process of a take-over to the
// election node.
func (m *leaseSource) receiveFromPredecessor(message []byte) {
	if n := m.node.Load(); n != nil {
		n.HearGuest(message)
	}
}

// broadcast sends a packet to all other proxies. The packet is a DDL notice or a cancel request. A
// cancel request goes to all, because only the proxy that has the session can check its key.
func (m *leaseSource) broadcast(packet []byte) {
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
