package election

import (
	"fmt"
	"time"
)

// The proxies send each other link probes over both UDP and TCP. Each probe says over which
// protocols its sender has recently received the recipient's probes. From that, both ends know
// which protocol works in which direction. A proxy of an older version sends no probes, so nothing
// is known or reported about the link to it.

// protocol is a transport protocol of the gossip port.
type protocol uint8

const (
	udp protocol = iota
	tcp
	protocolCount
)

func (p protocol) String() string { return [...]string{"UDP", "TCP"}[p] }

// linkTimes are the intervals and timeouts of link probes.
type linkTimes struct {
	interval [protocolCount]time.Duration // between two probes
	timeout  [protocolCount]time.Duration // a protocol works if a probe has arrived within this time
	report   time.Duration                // how long a protocol must not work before that is a fault
}

// newLinkTimes derives the times from the election timeout. A loss of UDP is noticed within one
// election timeout, so that messages move to TCP before the write leases expire. A TCP probe needs
// a connection, so it is sent less often, at tcpInterval.
func newLinkTimes(election, tcpInterval time.Duration) linkTimes {
	return linkTimes{
		interval: [...]time.Duration{udp: election / 4, tcp: tcpInterval},
		timeout:  [...]time.Duration{udp: 3 * election / 4, tcp: 5 * tcpInterval / 2},
		report:   4 * tcpInterval,
	}
}

// link is what the probes of one peer process have shown. It does no I/O.
type link struct {
	lastProbe    time.Time                // when the last probe arrived, over either protocol
	received     [protocolCount]time.Time // when the last probe arrived over each protocol
	peerReceives [protocolCount]bool      // according to its last probe, the peer receives this proxy's probes
	// How long each protocol has not worked while the peer's probes kept arriving. These durations
	// grow only when a probe arrives, so a peer that is down or frozen adds nothing to them.
	inboundFailed, outboundFailed [protocolCount]time.Duration
}

// recordProbe records a probe that has arrived over the protocol via.
func (l *link) recordProbe(t linkTimes, now time.Time, via protocol, peerReceives [protocolCount]bool) {
	elapsed := min(now.Sub(l.lastProbe), t.interval[tcp])
	if !l.inContact(t, now) {
		*l, elapsed = link{}, 0
	}
	l.lastProbe, l.received[via], l.peerReceives = now, now, peerReceives
	for p, receives := range l.receives(t, now) {
		l.inboundFailed[p] += elapsed
		if receives {
			l.inboundFailed[p] = 0
		}
		l.outboundFailed[p] += elapsed
		if peerReceives[p] {
			l.outboundFailed[p] = 0
		}
	}
}

// inContact reports whether the peer's probes arrive over at least one protocol.
func (l *link) inContact(t linkTimes, now time.Time) bool {
	return now.Sub(l.lastProbe) < t.timeout[tcp]
}

// receives reports over which protocols the peer's probes arrive.
func (l *link) receives(t linkTimes, now time.Time) (works [protocolCount]bool) {
	for p := range protocolCount {
		works[p] = now.Sub(l.received[p]) < t.timeout[p]
	}
	return works
}

// delivers reports whether the peer has recently confirmed that it receives probes over p.
func (l *link) delivers(t linkTimes, now time.Time, p protocol) bool {
	return l.peerReceives[p] && now.Sub(l.lastProbe) < t.timeout[p]
}

// blockedDirections reports in which directions p is blocked.
func (l *link) blockedDirections(t linkTimes, now time.Time, p protocol) (inbound, outbound bool) {
	if !l.inContact(t, now) {
		return false, false
	}
	return l.inboundFailed[p] >= t.report, l.outboundFailed[p] >= t.report
}

// maxPreferUDP is the size up to which a message is split into datagrams although TCP works. It
// covers status reports and leader records, so a failover does not wait for a TCP connection that
// has just been blocked.
const maxPreferUDP = 16 * maxDatagram

// chooseProtocols returns the protocols over which to send a message of the given size. If nothing
// is known about the link, small messages use UDP and large ones TCP, which is all that an older
// version accepts. A message is sent over both only if mayDuplicate is set.
func (l *link) chooseProtocols(t linkTimes, now time.Time, size int, mayDuplicate bool) (useUDP, useTCP bool) {
	udpWorks, tcpWorks := l.delivers(t, now, udp), l.delivers(t, now, tcp)
	switch {
	case size > maxDatagram:
		useUDP = udpWorks && (size <= maxPreferUDP || !tcpWorks)
		return useUDP, !useUDP
	case udpWorks || !tcpWorks:
		return true, false
	default: // UDP may only have lost a few probes
		return mayDuplicate, true
	}
}

// LinkFault describes a protocol that is blocked between this proxy and a running peer.
type LinkFault struct {
	Peer     string // the peer's ID
	Protocol string // "UDP" or "TCP"
	// Outbound is the peer's gossip address if this proxy's traffic does not reach it. Inbound is
	// this proxy's gossip address if the peer's traffic does not reach it. At least one is set.
	Outbound, Inbound string
}

// String describes the fault for operators.
func (f LinkFault) String() string {
	switch {
	case f.Inbound == "":
		return fmt.Sprintf("%s from this proxy to %s at %s is blocked", f.Protocol, f.Peer, f.Outbound)
	case f.Outbound == "":
		return fmt.Sprintf("%s from %s to this proxy at %s is blocked", f.Protocol, f.Peer, f.Inbound)
	}
	return fmt.Sprintf("%s between this proxy at %s and %s at %s is blocked in both directions", f.Protocol, f.Inbound, f.Peer, f.Outbound)
}
