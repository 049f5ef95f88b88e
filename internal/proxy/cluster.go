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

// startElection takes part in elections, if the configuration wants it: in the place of another process
// if that has left something. web takes the commands of other proxies; nil: nobody does.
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
	o.Received = func(_ string, packet []byte) {
		if !p.server.ReceiveDefinitionChange(packet) && !p.server.Cancel(packet) {
			p.predecessor.forwardCancel(packet)
		}
	}
	o.Seat, o.Guest = electionState, func(message []byte) { p.predecessor.enqueue(handover.KindElection, message) }
	p.election, err = election.Start(o)
	if err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	p.lease.node.Store(p.election)
	p.server.ShareDefinitionChanges(p.lease.broadcast)
	p.lease.stop = make(chan struct{})
	p.lease.forwarder.Go(func() { p.forwardDecrees() }) // ends with mandate.stop; stopElection waits for it
	return nil
}

// forwardDecrees tells the watcher of each decree.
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

// leaseSource is the right to write that the election gives this proxy: none before it
// has begun.
type leaseSource struct {
	node      atomic.Pointer[election.Node]
	stop      chan struct{}
	forwarder sync.WaitGroup
}

// MayWrite implements session.Mandate.
func (m *leaseSource) MayWrite(now time.Time) (epoch uint64, until time.Time, ok bool) {
	if n := m.node.Load(); n != nil {
		return n.MayWrite(now)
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

// receiveFromSuccessor takes what the process that has this one's seat has for it.
func (m *leaseSource) receiveFromSuccessor(message []byte) {
	if n := m.node.Load(); n != nil {
		n.Hear(message)
	}
}

// receiveFromPredecessor takes what the process says whose seat this one has.
func (m *leaseSource) receiveFromPredecessor(message []byte) {
	if n := m.node.Load(); n != nil {
		n.HearGuest(message)
	}
}

// broadcast sends a packet to all other proxies: a notice of DDL, or a cancel request, whose
// key only the proxy that has the session can check.
func (m *leaseSource) broadcast(packet []byte) {
	if n := m.node.Load(); n != nil {
		_ = n.Forward("", packet) // as with any cancel request, nobody is told
	}
}

// advertisedAddress is where other hosts reach an address that this one listens on: at
// the host that gossip advertises if it listens everywhere.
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
