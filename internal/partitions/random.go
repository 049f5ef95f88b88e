package main

import (
	"math/rand/v2"
	"slices"
	"syscall"
	"time"
)

var randomScene = scene{name: "random", run: runRandomFaults, archives: true}

// fault is a fault that the random mode can cause on host h. peer is another host. lab.heal undoes
// it.
type fault struct {
	name  string
	cause func(l *lab, h, peer *host)

	onFollower  bool // h is always a follower
	keepsLeader bool // the fault must not cause a leader change
}

var faults = []fault{
	{name: "host cut off from hosts and clients", cause: func(l *lab, h, _ *host) { l.disconnect(h) }},
	{name: "host cut off with its clients", cause: func(l *lab, h, _ *host) { l.isolate(h) }},
	{name: "host cut off from its peer", cause: func(l *lab, h, peer *host) { l.cut(h, peer, allPackets) }},
	{name: "packets to the peer dropped", cause: func(l *lab, h, peer *host) { l.drop(h, peer, allPackets) }},
	{name: "packets from both other hosts dropped", cause: func(l *lab, h, _ *host) {
		for _, o := range h.others() {
			l.drop(o, h, allPackets)
		}
	}},
	{name: "packets to both other hosts dropped", cause: func(l *lab, h, _ *host) {
		for _, o := range h.others() {
			l.drop(h, o, allPackets)
		}
	}},
	{name: "replication cut", cause: func(l *lab, h, _ *host) { l.cutReplication(h) }},
	{name: "server cut off from the proxies", cause: func(l *lab, h, _ *host) { l.cutFromProxies(h) }},
	{name: "UDP between all proxies dropped", cause: func(l *lab, _, _ *host) { l.cutAll(udpPackets) }},
	{name: "TCP between all proxies dropped", cause: func(l *lab, _, _ *host) { l.cutAll(gossipTCPPackets) }},
	{name: "20% of all packets lost", cause: func(l *lab, _, _ *host) { l.cutAll(randomPackets(20)) }},
	{name: "PostgreSQL killed", cause: func(_ *lab, h, _ *host) { h.killServer() }},
	{name: "proxy killed", cause: func(_ *lab, h, _ *host) { h.proxy.kill() }},
	{name: "proxy frozen", cause: func(_ *lab, h, _ *host) { h.proxy.signal(syscall.SIGSTOP) }},
	{name: "host crashed", cause: func(l *lab, h, _ *host) { l.crash(h) }},
	{name: "power cut on all hosts", cause: func(l *lab, _, _ *host) { l.crash(l.hosts...) }},
}

// runRandomFaults causes one fault after another, each when the cluster is whole again. The seed
// determines the faults, their durations and the roles that they hit, but not the system's timing.
func runRandomFaults(l *lab) {
	random := rand.New(rand.NewPCG(l.Seed, 0))
	l.logf("%d faults with -seed %d", l.Faults, l.Seed)
	var slowest time.Duration
	all := faults
	if l.Agents {
		all = slices.Concat(faults, mistakes)
	}
	for i := 1; i <= l.Faults; i++ {
		f := all[random.IntN(len(all))]
		duration := time.Second + time.Duration(random.Int64N(int64(9*time.Second)))
		var h *host
		if !l.becomesTrue(waitLimit, func() bool { h = l.leader(); return h != nil }) {
			l.fatalf("the leader disappeared without a fault")
		}
		leader, timeline := h, h.server.Load().timeline
		role, follower := "leader", h.others()[random.IntN(2)]
		if random.IntN(3) == 0 || f.onFollower {
			role, h = "follower", follower
		}
		peer := h.others()[random.IntN(2)]
		l.beginFault("%d of %d, for %s: %s (%s, %s; peer %s; coordinator on %v)", i, l.Faults, seconds(duration), f.name, h, role, peer, l.coordinator())
		f.cause(l, h, peer)
		l.result.Faults = i
		l.holdFault(duration)
		l.correctMistake(f.name)
		if !l.recoverCluster() {
			l.fatalf("stopped after fault %d, because the human action did not repair the cluster", i)
		}
		if h.isRival.Store(false); f.keepsLeader && leader.server.Load().timeline != timeline {
			l.failf("%q caused a leader change", f.name)
		}
		slowest = max(slowest, l.result.Whole)
		l.result.Whole = slowest
		l.logf("so far: human actions %d; %s", l.result.HumanActions, l.checkHistory().summary())
	}
}
