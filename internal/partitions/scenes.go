package main

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"
)

// scene is one test. Its lab starts with the leader on the first host and the workload running.
// After run returns, the lab heals every fault, requires a whole cluster and checks the history.
type scene struct {
	name, about string
	run         func(*lab)

	coordinator placement
	prepare     func(*lab)        // runs before any server is created
	config      func(*lab) string // lines for the end of the proxies' configuration, which is the section failover

	comparable      bool // also runs under Patroni with -compare
	healsItself     bool // the fault is over before the heal, so the time from the heal is not compared
	observe         bool // runs lsnproxy in observe mode under Patroni
	upgrade         bool // starts with the proxies of -old, and without agents
	archives        bool // the servers archive their WAL, and the lab checks that archive
	needsAgents     bool
	needsSync       bool
	noDirectClients bool // no agent can fence the old leader in this scene
}

// placement says where a scene needs the coordinator, or under Patroni the leader of etcd.
type placement int

const (
	anywhere placement = iota
	withLeader
	withFollower
)

func (p placement) allows(h *host) bool { return p == anywhere || (p == withLeader) == (h.id == 1) }

func (s scene) skipReason(o options) string {
	switch {
	case s.upgrade && o.OldBinary == "":
		return "needs -old"
	case s.needsAgents && !o.Agents:
		return "needs agents"
	case s.needsSync && o.Durability != "sync":
		return "needs -durability sync"
	}
	return ""
}

func findScene(name string) scene {
	if i := slices.IndexFunc(scenes, func(s scene) bool { return s.name == name }); i >= 0 {
		return scenes[i]
	}
	return randomScene
}

var scenes = []scene{
	{
		name: "leader-host-gone", about: "The leader's host is cut off from the other hosts and from the clients.",
		run: leaderHostGone, coordinator: withFollower, comparable: true,
	},
	{
		name: "leader-and-coordinator-gone", about: "The same, with the coordinator on that host.",
		run: leaderHostGone, coordinator: withLeader, comparable: true,
	},
	{
		name: "leader-in-minority", about: "The leader, the coordinator and their clients are cut off from the other hosts.",
		run: leaderInMinority, coordinator: withLeader, comparable: true,
	},
	{name: "two-cuts", about: "The leader's host is cut off and returns. Then the next leader's host is cut off.", run: twoCuts, coordinator: withFollower, comparable: true},
	{name: "follower-gone", about: "A follower's host is cut off during reads.", run: followerGone, coordinator: withLeader, comparable: true},
	{name: "leader-cut-from-proxies", about: "No proxy reaches the leader, but its followers do.", run: leaderCutFromProxies},
	{name: "idle-leader-cut-from-proxies", about: "The same without direct clients, and its agent reaches no proxy.", run: idleLeaderCutFromProxies, needsAgents: true},
	{name: "leader-cut-from-followers", about: "No follower reaches the leader, but the proxies do.", run: leaderCutFromFollowers},
	{name: "followers-apart", about: "The followers' hosts reach the leader's host, but not each other.", run: followersApart, coordinator: withFollower},
	{name: "only-coordinator-sees-leader", about: "The leader's port is closed to other hosts.", run: onlyCoordinatorSeesLeader, coordinator: withLeader},
	{name: "udp-dropped", about: "UDP between the proxies is dropped.", run: udpDropped},
	{name: "gossip-tcp-dropped", about: "TCP between the proxies is dropped. Then the leader is killed.", run: gossipTCPDropped, coordinator: withFollower},
	{name: "packet-loss", about: "20% of the packets between the hosts are lost.", run: packetLoss},
	{name: "coordinator-cut-in-promotion", about: "The coordinator loses the other proxies while it promotes a follower.", run: coordinatorCutInPromotion, coordinator: withFollower},
	{name: "coordinator-host-cut-in-promotion", about: "The same, but its whole host is cut off.", run: coordinatorHostCutInPromotion, coordinator: withFollower},
	{name: "proxy-frozen", about: "The leader's host is cut off while its proxy is frozen with a COMMIT in its socket.", run: proxyFrozen, coordinator: withLeader},
	{name: "clocks-differ", about: "The proxies' monotonic clocks are days apart. The leader's host is cut off.", run: clocksDiffer},

	{name: "postgres-killed", about: "The leader's PostgreSQL is killed.", run: postgresKilled, coordinator: withFollower, comparable: true, healsItself: true},
	{name: "host-crash", about: "The leader's host crashes, and boots after the failover.", run: hostCrash, coordinator: withFollower, comparable: true},
	{name: "postgres-starts-before-agent", about: "The same, but PostgreSQL starts before the agent.", run: postgresStartsBeforeAgent, needsAgents: true},
	{name: "power-cut", about: "All hosts crash and boot.", run: powerCut, comparable: true, healsItself: true},
	{name: "power-cut-leader-stays-down", about: "All hosts crash. Only the followers' hosts boot.", run: powerCutLeaderStaysDown, comparable: true},
	{name: "all-proxies-down", about: "All proxies are killed. The leader must stay writable for direct clients.", run: allProxiesDown},
	{name: "agent-restarted", about: "The leader's agent is killed and restarted. Then its host is cut off.", run: agentRestarted, needsAgents: true},

	{
		name: "leader-wal-disk-full", about: "The leader's WAL disk fills up.",
		run: leaderWALDiskFull, prepare: func(l *lab) { l.mountDisk(l.h1.path("wal"), "48m") },
	},
	{
		name: "follower-disk-full", about: "A follower's disk is full. Then the leader is killed.",
		run: followerDiskFull, prepare: func(l *lab) { l.mountDisk(l.h2.path("data"), "96m") },
	},
	{
		name: "proxy-disks-full", about: "The disks of two proxies are full during a switchover.",
		run: proxyDisksFull, coordinator: withLeader, prepare: func(l *lab) {
			l.mountDisk(l.h2.path("proxy"), "1m")
			l.mountDisk(l.h3.path("proxy"), "1m")
		},
	},

	{name: "switchover", about: "An operator requests a switchover.", run: switchover, archives: true},
	{name: "fence-hook", about: "The fence hook takes 5 s, and must end before the promotion.", run: fenceHook, coordinator: withFollower, config: fenceHookConfig},
	{name: "cancelled-commit", about: "A client cancels a commit that waits for a standby. Then the leader's host crashes.", run: cancelledCommit, coordinator: withFollower, needsSync: true},
	{name: "old-leader-returns", about: "The old leader returns while clients have transactions on the new one.", run: oldLeaderReturns, coordinator: withFollower},
	{
		name: "abandoned-writes", about: "Clients abandon writes that wait for a lock. The pool's size must hold.",
		run: abandonedWrites, config: func(*lab) string { return fmt.Sprintf("pool: {size: %d}", smallPoolSize) },
	},
	{name: "old-reads-leader-unreachable", about: "A follower's host loses the leader's host. Its reads must stay within their lag limits.", run: oldReadsLeaderUnreachable, coordinator: withFollower},
	{name: "old-reads-host-isolated", about: "The same, but it loses both other hosts.", run: oldReadsHostIsolated, coordinator: withFollower},
	{name: "observe-under-patroni", about: "Patroni runs the failover, and the proxies follow it.", run: observeUnderPatroni, observe: true, noDirectClients: true},
	{
		name: "upgrade-old-coordinator", about: "The proxies are upgraded one by one, with a failover in between that an old proxy runs.",
		run: upgradeWithOldCoordinator, coordinator: withFollower, upgrade: true, noDirectClients: true, config: upgradeConfig,
	},
	{
		name: "upgrade-new-coordinator", about: "The same, but an upgraded proxy runs the failover.",
		run: upgradeWithNewCoordinator, upgrade: true, noDirectClients: true, config: upgradeConfig,
	},
	{
		name: "upgrade-with-agents", about: "Proxies and agents are upgraded one by one, through two failovers. An old proxy runs the first.",
		run: upgradeWithAgents, coordinator: withFollower, upgrade: true, needsAgents: true, config: upgradeConfig,
	},
}

// failoverLimit is the longest pause of writes that a failover may cause.
const failoverLimit = 16 * time.Second

// requireFailover requires that another server replaces old and that the other hosts write to it.
func (l *lab) requireFailover(old *host, limit time.Duration) *host {
	leader := l.requireNewLeader(old)
	l.requireWrites(limit, old.others()...)
	return leader
}

// otherFollower returns the host that has neither the first leader nor the coordinator.
func (l *lab) otherFollower() *host {
	if l.coordinator() == l.h3 {
		return l.h2
	}
	return l.h3
}

func leaderHostGone(l *lab) {
	l.beginFault("host 1 is cut off from hosts and clients")
	l.disconnect(l.h1)
	l.requireFailover(l.h1, failoverLimit)
	l.requireReads(failoverLimit, l.h2, l.h3)
	l.holdForComparison()
}

func leaderInMinority(l *lab) {
	l.beginFault("host 1 is cut off with its clients")
	l.isolate(l.h1)
	l.requireFailover(l.h1, failoverLimit)
	l.requireWritesOrNotReady(l.h1)
	l.holdForComparison()
}

func twoCuts(l *lab) {
	l.beginFault("host 1 is cut off with its clients")
	l.isolate(l.h1)
	second := l.requireFailover(l.h1, failoverLimit)
	if !l.recoverCluster() {
		return
	}
	l.awaitPatroniSyncStandby()
	l.beginFault("%s is cut off from hosts and clients", second)
	l.disconnect(second)
	l.requireFailover(second, 22*time.Second)
	l.holdForComparison()
}

func followerGone(l *lab) {
	gone, remaining := l.h3, l.h2
	if l.System == systemPatroni && l.h2.patroniConfirms("sync") { // with lsnproxy, both are synchronous
		gone, remaining = l.h2, l.h3
	}
	l.beginFault("%s is cut off from hosts and clients", gone)
	l.disconnect(gone)
	l.holdFault(5 * time.Second)
	l.requireWrites(14*time.Second, l.h1, remaining)
	l.requireReads(14*time.Second, l.h1, remaining)
	l.holdForComparison()
}

// leaderCutFromProxies accepts both outcomes: the leader is replaced, or the proxies wait for it.
func leaderCutFromProxies(l *lab) {
	l.beginFault("no proxy reaches the server on host 1")
	l.cutFromProxies(l.h1)
	l.holdFault(greenWhileBlockedLimit + 2*time.Second)
	l.requireWritesOrNotReady(l.hosts...)
}

func idleLeaderCutFromProxies(l *lab) {
	l.h1.directPaused.Store(true)
	l.beginFault("the server and the agent on host 1 lose all proxies")
	l.cutFromProxies(l.h1)
	for _, h := range l.hosts {
		l.drop(l.h1, h, fmt.Sprint("tcp dport ", httpPort, " ip dscp cs1"))
	}
	l.requireNewLeader(l.h1)
	l.h1.directPaused.Store(false) // they find out whether the server is fenced
	l.requireWrites(2*failoverLimit, l.h2, l.h3)
}

func leaderCutFromFollowers(l *lab) {
	l.beginFault("no follower reaches the server on host 1")
	l.cutReplication(l.h1)
	l.holdFault(greenWhileBlockedLimit + 2*time.Second)
	l.requireWritesOrNotReady(l.hosts...)
}

func followersApart(l *lab) {
	coordinator, other := l.coordinator(), l.otherFollower()
	l.beginFault("hosts 2 and 3 do not reach each other")
	l.cut(l.h2, l.h3, allPackets)
	l.holdFault(greenWhileBlockedLimit + 2*time.Second)
	l.requireWrites(8*time.Second, l.h1, coordinator)
	l.requireReads(15*time.Second, l.hosts...)
	l.requireWritesOrNotReady(other)
}

func onlyCoordinatorSeesLeader(l *lab) {
	l.beginFault("only host 1 reaches its server")
	l.drop(l.h2, l.h1, packetsToServer)
	l.drop(l.h3, l.h1, packetsToServer)
	l.requireFailover(l.h1, 25*time.Second)
}

func udpDropped(l *lab) {
	l.beginFault("UDP between the proxies is dropped")
	l.cutAll(udpPackets)
	l.require(20*time.Second, "the status names UDP", func() bool { return strings.Contains(l.h2.status.Load().text, "UDP") })
	l.holdFault(greenWhileBlockedLimit + 2*time.Second)
	l.requireWritesOrNotReady(l.hosts...)
}

func gossipTCPDropped(l *lab) {
	l.beginFault("TCP between the proxies is dropped")
	l.cutAll(gossipTCPPackets)
	l.require(waitLimit, "the status names TCP", func() bool { return strings.Contains(l.h2.status.Load().text, "TCP") })
	l.beginFault("the server on host 1 is killed")
	l.h1.killServerAndAgent()
	l.requireNewLeader(l.h1)
	l.requireWrites(20*time.Second, l.hosts...)
}

func packetLoss(l *lab) {
	l.beginFault("20%% of the packets between the hosts are lost")
	l.cutAll(randomPackets(20))
	l.holdFault(25 * time.Second)
}

// interruptPromotion kills the leader, and calls cut when the coordinator begins the promotion.
func (l *lab) interruptPromotion(cut func(coordinator *host)) *host {
	c := l.coordinator()
	logged := len(l.readFile(c.logPath("proxy")))
	l.beginFault("the server on host 1 is killed")
	l.h1.killServerAndAgent()
	// The phase is too short for the polling interval of lab.require.
	for !strings.Contains(l.readFile(c.logPath("proxy"))[logged:], "phase=promote") {
		if time.Since(l.faultAt) > waitLimit {
			l.fatalf("the coordinator did not begin a promotion")
		}
		time.Sleep(time.Millisecond)
	}
	c.proxy.signal(syscall.SIGSTOP)
	cut(c)
	c.proxy.signal(syscall.SIGCONT)
	l.require(waitLimit, "another proxy is the coordinator", func() bool { return !slices.Contains([]*host{nil, c}, l.coordinator()) })
	return c
}

func coordinatorCutInPromotion(l *lab) {
	c := l.interruptPromotion(func(c *host) {
		for _, o := range c.others() {
			l.cut(c, o, gossipPackets)
		}
	})
	l.requireWrites(22*time.Second, c.others()...)
}

// coordinatorHostCutInPromotion leaves one server, so writes need not resume before the heal.
func coordinatorHostCutInPromotion(l *lab) {
	l.interruptPromotion(l.isolate)
	l.holdFault(failoverLimit)
}

func clocksDiffer(l *lab) {
	for _, h := range []*host{l.h1, l.h3} {
		h.proxy.kill()
		offset := h.id * 10 * 24 * 3600
		h.proxy.args = append([]string{"unshare", "--time", fmt.Sprint("--monotonic=", offset), fmt.Sprint("--boottime=", 2*offset)}, h.proxy.args...)
		if !l.recoverCluster() {
			return
		}
	}
	leader := l.leader()
	l.beginFault("%s is cut off with its clients", leader)
	l.isolate(leader)
	l.requireFailover(leader, failoverLimit)
}

// postgresKilled accepts any leader afterwards: the killed server may be restarted.
func postgresKilled(l *lab) {
	l.beginFault("the server on host 1 is killed")
	l.h1.killServer()
	l.requireWrites(25*time.Second, l.hosts...)
}

func hostCrash(l *lab) {
	l.beginFault("host 1 crashes")
	l.crash(l.h1)
	l.requireFailover(l.h1, failoverLimit)
	l.holdForComparison()
}

func postgresStartsBeforeAgent(l *lab) {
	hostCrash(l)
	l.must(l.h1.startServer())
	started := time.Now()
	l.require(waitLimit, "the old leader runs without its agent", func() bool { return l.h1.server.Load().at.After(started.Add(2 * time.Second)) })
	if l.h1.server.Load().timeline != 0 {
		l.failf("the old leader started as a leader")
	}
}

// cutPower crashes all hosts, and boots all but the one that stays down, which may be nil.
func (l *lab) cutPower(staysDown *host) {
	l.beginFault("all hosts crash")
	l.crash(l.hosts...)
	l.holdFault(3 * time.Second)
	l.healNetwork()
	if staysDown != nil {
		l.disconnect(staysDown)
	}
	for _, h := range l.hosts {
		if h != staysDown {
			h.boot()
		}
	}
	l.logf("the hosts have booted")
}

func powerCut(l *lab) {
	l.cutPower(nil)
	l.requireWrites(25*time.Second, l.hosts...)
}

func powerCutLeaderStaysDown(l *lab) {
	l.cutPower(l.h1)
	l.requireFailover(l.h1, 30*time.Second)
}

func allProxiesDown(l *lab) {
	l.beginFault("all proxies are killed")
	for _, h := range l.hosts {
		h.proxy.kill()
	}
	l.holdFault(12 * time.Second)
	if pause := longestPause(l.history.snapshot(), l.h1.id, l.faultAt, time.Now(), directWrite); pause > 2*time.Second {
		l.failf("the healthy leader accepted no direct write for %s", seconds(pause))
	}
}

func agentRestarted(l *lab) {
	l.beginFault("the agent on host 1 is killed")
	l.h1.agent.kill()
	l.holdFault(5 * time.Second)
	l.h1.agent.start()
	l.holdFault(10 * time.Second)
	l.requireWrites(2*time.Second, l.hosts...)
	if l.leader() != l.h1 {
		l.fatalf("the restart of the agent changed the leader")
	}
	leaderInMinority(l)
}

func leaderWALDiskFull(l *lab) {
	l.beginFault("the WAL disk on host 1 is full")
	l.h1.fillDisk("wal")
	l.require(waitLimit, "the leader runs out of space", func() bool {
		_, err := l.h1.query("SELECT pg_logical_emit_message(true, 'filler', repeat('x', 1000000))")
		return err != nil
	})
	l.requireNewLeader(l.h1)
	l.requireWrites(15*time.Second, l.hosts...)
}

func followerDiskFull(l *lab) {
	l.beginFault("the disk on host 2 is full")
	l.h2.fillDisk("data")
	l.holdFault(2 * time.Second)
	l.beginFault("the server on host 1 is killed")
	l.h1.killServerAndAgent()
	// The leader may have sent its last WAL to one follower only. A full disk has no room for the other's slot.
	reportsBlock := func(h *host) bool { // only the coordinator does
		return strings.Contains(h.status.Load().text, "has the most WAL but has a full disk")
	}
	l.require(waitLimit, "the healthy follower is promoted, or lacks WAL", func() bool {
		return l.leader() == l.h3 || slices.ContainsFunc(l.hosts, reportsBlock)
	})
	// With sync, the new leader can commit only if the follower with the full disk receives WAL.
	if l.Durability == "sync" || l.leader() != l.h3 {
		l.requireWritesOrNotReady(l.hosts...)
		l.h2.freeDisks()
	}
	l.requireWrites(25*time.Second, l.hosts...)
}

func proxyDisksFull(l *lab) {
	l.beginFault("the disks of the proxies on hosts 2 and 3 are full")
	l.h2.fillDisk("proxy")
	l.h3.fillDisk("proxy")
	l.logf("error of the switchover: %v", l.switchOver())
	l.holdFault(6 * time.Second)
}

func switchover(l *lab) {
	old := l.leader()
	l.beginFault("switchover")
	if err := l.switchOver(); err != nil {
		l.fatalf("%v", err)
	}
	l.requireNewLeader(old)
	l.requireWrites(10*time.Second, l.hosts...)
	for _, o := range l.history.snapshot() {
		if o.isProxiedWrite() && o.began.After(l.faultAt) && o.outcome != succeeded {
			l.fatalf("a client got an error: %s", o)
		}
	}
}

func fenceHookConfig(l *lab) string {
	return fmt.Sprintf(`  hooks: {fence: [sh, -c, "sleep 5; echo done >>%s"]}`, l.path("fenced"))
}

func fenceHook(l *lab) {
	l.beginFault("host 1 is cut off with its clients")
	l.isolate(l.h1)
	l.requireNewLeader(l.h1)
	if l.readFile(l.path("fenced")) == "" {
		l.failf("a follower was promoted before the fence hook had ended")
	}
	l.requireWrites(failoverLimit+5*time.Second, l.h2, l.h3)
}

func observeUnderPatroni(l *lab) {
	if l.h1.hasStandbySignal() {
		l.failf("the agent changed the leader's data directory in observe mode")
	}
	l.beginFault("host 1 is cut off with its clients")
	l.isolate(l.h1)
	l.requireFailover(l.h1, 30*time.Second)
}
