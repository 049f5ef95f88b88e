package main

import (
	"math/rand/v2"
	"syscall"
	"time"
)

var randomScene = scene{name: "random", run: runRandomFaults}

// fault is a fault that the random mode can cause on host h. peer is another host. lab.heal undoes
// it.
type fault struct {
	name  string
	cause func(l *lab, h, peer *host)
}

var faults = []fault{
	{"host cut off from hosts and clients", func(l *lab, h, _ *host) { l.disconnect(h) }},
	{"host cut off with its clients", func(l *lab, h, _ *host) { l.isolate(h) }},
	{"host cut off from its peer", func(l *lab, h, peer *host) { l.cut(h, peer, allPackets) }},
	{"packets to the peer dropped", func(l *lab, h, peer *host) { l.drop(h, peer, allPackets) }},
	{"packets from both other hosts dropped", func(l *lab, h, _ *host) {
		for _, o := range h.others() {
			l.drop(o, h, allPackets)
		}
	}},
	{"packets to both other hosts dropped", func(l *lab, h, _ *host) {
		for _, o := range h.others() {
			l.drop(h, o, allPackets)
		}
	}},
	{"replication cut", func(l *lab, h, _ *host) { l.cutReplication(h) }},
	{"server cut off from the proxies", func(l *lab, h, _ *host) { l.cutFromProxies(h) }},
	{"UDP between all proxies dropped", func(l *lab, _, _ *host) { l.cutAll(udpPackets) }},
	{"TCP between all proxies dropped", func(l *lab, _, _ *host) { l.cutAll(gossipTCPPackets) }},
	{"20% of all packets lost", func(l *lab, _, _ *host) { l.cutAll(randomPackets(20)) }},
	{"PostgreSQL killed", func(_ *lab, h, _ *host) { h.killServer() }},
	{"proxy killed", func(_ *lab, h, _ *host) { h.proxy.kill() }},
	{"proxy frozen", func(_ *lab, h, _ *host) { h.proxy.signal(syscall.SIGSTOP) }},
	{"host crashed", func(l *lab, h, _ *host) { l.crash(h) }},
	{"power cut on all hosts", func(l *lab, _, _ *host) { l.crash(l.hosts...) }},
}

// runRandomFaults causes one fault after another, each when the cluster is whole again. The seed
// determines the faults, their durations and the roles that they hit, but not the system's timing.
func runRandomFaults(l *lab) {
	random := rand.New(rand.NewPCG(l.Seed, 0))
	l.logf("%d faults with -seed %d", l.Faults, l.Seed)
	var slowest time.Duration
	for i := 1; i <= l.Faults; i++ {
		f := faults[random.IntN(len(faults))]
		duration := time.Second + time.Duration(random.Int64N(int64(9*time.Second)))
		var h *host
		if !l.becomesTrue(waitLimit, func() bool { h = l.leader(); return h != nil }) {
			l.fatalf("the leader disappeared without a fault")
		}
		role, follower := "leader", h.others()[random.IntN(2)]
		if random.IntN(3) == 0 {
			role, h = "follower", follower
		}
		peer := h.others()[random.IntN(2)]
		l.beginFault("%d of %d, for %s: %s (%s, %s; peer %s; coordinator on %v)", i, l.Faults, seconds(duration), f.name, h, role, peer, l.coordinator())
		f.cause(l, h, peer)
		l.result.Faults = i
		l.holdFault(duration)
		if !l.recoverCluster() {
			l.fatalf("stopped after fault %d, because the human action did not repair the cluster", i)
		}
		slowest = max(slowest, l.result.Whole)
		l.result.Whole = slowest
		l.logf("so far: human actions %d; %s", l.result.HumanActions, l.checkHistory().summary())
	}
}
