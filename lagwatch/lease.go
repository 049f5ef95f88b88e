package lagwatch

import (
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// A proxy that is alone (the only proxy in front of the servers) knows of every acknowledged
// commit, and need not query the leader before each read. The lease in this file is the time for
// which a proxy may assume that it is alone; it is unrelated to the write lease of package
// election. Proxies detect each other by counting monitor connections on the leader (peers.go).
// With L = topology.Lease and V = announcementValidity, the rules are:
//
//  1. Proxy A is alone until s + L if its sample of the leader that began at s counted no other
//     proxy, and neither did a chain of such samples of the same leader that began before s - V and
//     has no gap above L.
//  2. Proxy B is announced until e + V if its sample of the leader began at e, on a connection that
//     had been open for L, and B had known that server as the leader for L.
//  3. B acknowledges a commit only if B has been announced at some instant since the commit, or the
//     commit is older than L.
//
// Proof: suppose that A is alone at t, and that by t B has acknowledged a commit that A's sample at
// s does not cover. The commit is later than s, so it is not older than L, so B was announced
// between s and t. Then s - V < e < s + L. A's chain has a count in every period of length L that
// ends in this range, so it has one between e - L and e. That count found B's connection, which
// contradicts rule 1. The count ran on the same server, because one server leads at a time: A's was
// the leader from s - V to s, and B's from e - L to e.
//
// Under a Ruling, B need not have known the leader for L. No other server is promoted while A may
// still write to the previous one, and A's sessions check that right before they rely on the lease.
//
// The proof compares only durations. It assumes that the clocks' rates differ by less than the
// margins below, and that the monotonic clock keeps running, which it does not on a suspended
// machine.

const (
	// announcementValidity is how long, after one sample of the leader, a proxy may assume that the
	// other proxies have noticed it (V in the rules at the top of this file). Like topology.Lease,
	// it must be the same in all proxies.
	announcementValidity = 2500 * time.Millisecond

	// A proxy that assumes it is the only proxy shortens its lease by 5%, and observes the leader
	// 5% longer beforehand, to allow for clock drift.
	leaseDuration = topology.Lease - topology.Lease/20
	chainDuration = announcementValidity + announcementValidity/20
)

// leaderRun identifies a leader by its start time and timeline.
type leaderRun struct {
	run      int64
	timeline uint32
}

// leaseSample holds the parts of a leader's sample that determine whether this proxy may assume
// that it is the only one.
type leaseSample struct {
	leader               leaderRun
	opened, begun, ended topology.Instant // when the connection was opened, and when the sample began and ended
	peers                peerCount
	decreed              bool // the proxies have agreed that this node is the leader
}

// soleProxyLease records whether this proxy may assume that it is the only one (it is "alone"), and whether
// other proxies must have noticed it (it is "announced"). The rules are at the top of this file.
// The zero value is neither alone nor announced.
type soleProxyLease struct {
	leader      leaderRun
	leaderSince topology.Instant // when the first sample of this leader ended

	// when the current unbroken series of health checks that found no other proxy began; 0 if there
	// is no such series
	chainStart topology.Instant
	lastCount  topology.Instant // start of the last sample that counted the other proxies
	peers      int

	announcedUntil topology.Instant
}

// applyLeaderSample returns the lease state after a sample of the leader. Applying the same sample again
// changes nothing.
func (l soleProxyLease) applyLeaderSample(s leaseSample) soleProxyLease {
	established := s.begun.Since(s.opened) >= topology.Lease
	if s.leader != l.leader {
		// If the previous leader was not stopped in time, another proxy may already assume, from
		// its samples of the new leader, that it is the only proxy.
		if s.leader.timeline != l.leader.timeline && !established {
			l.announcedUntil = 0
		}
		l = soleProxyLease{leader: s.leader, leaderSince: s.ended, announcedUntil: l.announcedUntil}
	}
	if established && (s.decreed || s.begun.Since(l.leaderSince) >= topology.Lease) {
		l.announcedUntil = max(l.announcedUntil, s.begun+topology.Instant(announcementValidity))
	}
	if !s.peers.valid || s.begun <= l.lastCount {
		return l
	}
	switch {
	case s.peers.others > 0:
		l.chainStart = 0
	case l.chainStart == 0 || s.ended.Since(l.lastCount) > leaseDuration:
		l.chainStart = s.ended
	}
	l.lastCount, l.peers = s.begun, s.peers.others
	return l
}

// expiryTime returns the instant until which this proxy may assume that it is the only one, or 0 if
// it has no lease.
func (l soleProxyLease) expiryTime() topology.Instant {
	if l.chainStart == 0 || l.lastCount.Since(l.chainStart) < chainDuration {
		return 0
	}
	return l.lastCount + topology.Instant(leaseDuration)
}

// updateSoleProxyLease uses the leader's latest sample to work out until when this proxy may assume that it
// is the only one, and that other proxies have noticed it. It writes the result into v.
func (b *viewBuilder) updateSoleProxyLease(v *topology.View) {
	v.AloneUntil, v.Proxies = 0, 0
	if v.Leader == topology.NoLeader {
		return
	}
	s := &b.nodes[v.Leader].sample
	b.lease = b.lease.applyLeaderSample(leaseSample{
		leader: leaderRun{s.run, s.position.Timeline}, opened: s.connOpenedAt, begun: s.begun, ended: s.ended, peers: s.peers, decreed: b.ruling != nil,
	})
	v.AnnouncedUntil, v.Proxies = b.lease.announcedUntil, b.lease.peers
	if s.begun >= b.lease.lastCount { // if two nodes refer to the leader, this node's health check may be the older one
		v.AloneUntil = b.lease.expiryTime()
	}
}
