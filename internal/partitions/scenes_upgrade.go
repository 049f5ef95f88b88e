package main

import (
	"fmt"
	"syscall"
	"time"
)

// upgradeConfig lists the user with its password, which both releases support.
func upgradeConfig(*lab) string { return "users: [{name: app, password: " + password + "}]" }

func (l *lab) upgradeProxy(h *host) {
	if !h.oldRelease.Load() {
		return
	}
	h.proxy.stop(syscall.SIGTERM)
	h.proxy.args[0] = l.path("lsnproxy")
	h.oldRelease.Store(false)
	h.proxy.start()
	since := time.Now()
	l.require(20*time.Second, fmt.Sprintf("the upgraded proxy on %s writes", h), func() bool {
		return l.history.succeededSince(since, h.id, newSessionWrite) && h.status.Load().at.After(since) && l.coordinator() != nil
	})
}

func upgradeWithOldCoordinator(l *lab) {
	l.upgradeProxy(l.otherFollower())
	l.failOverAndFinishUpgrade(true)
}

func upgradeWithNewCoordinator(l *lab) {
	l.upgradeProxy(l.h2)
	for tries := 0; l.coordinator() != l.h2; tries++ {
		if tries == 20 {
			l.abortf("the upgraded proxy is never elected")
		}
		if c := l.coordinator(); c != nil {
			c.proxy.stop(syscall.SIGTERM)
		}
		l.recoverCluster()
	}
	l.failOverAndFinishUpgrade(false)
}

// failOverAndFinishUpgrade starts the agents last, because they need upgraded proxies. They must
// then rejoin the old leader.
func (l *lab) failOverAndFinishUpgrade(oldCoordinator bool) {
	if c := l.coordinator(); c == nil || c.oldRelease.Load() != oldCoordinator {
		l.abortf("the coordinator has moved to %v", c)
	}
	// No agent fences the old leader, so its rejoin would need an operator after any late commit:
	// an ANALYZE, or an update of the history tables that TCP delivers when the network heals.
	l.h1.mustQuery("ALTER SYSTEM SET autovacuum = off")
	l.h1.mustQuery("SELECT pg_reload_conf()")
	l.beginFault("host 1 is cut off with its clients")
	l.isolate(l.h1)
	leader := l.requireFailover(l.h1, 18*time.Second)
	l.h1.mustQuery("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'lsnproxy'")
	l.healNetwork()
	for _, h := range l.hosts {
		l.upgradeProxy(h)
	}
	l.startAgents(l.path("lsnproxy"))
	l.require(waitLimit, "the failover is in the history table", func() bool {
		rows, err := leader.query("SELECT 1 FROM lsnproxy.failover_log")
		return err == nil && len(rows) > 0
	})
}

// upgradeWithAgents needs a release with agents as -old. In the first failover, an upgraded agent is
// fenced by an old coordinator. In the second, an old agent is fenced by an upgraded one.
func upgradeWithAgents(l *lab) {
	l.writeFile(l.path("lsnproxy-old"), l.readFile(l.OldBinary), 0o755)
	l.startAgents(l.path("lsnproxy-old"))
	l.mustReach("the leader's agent has created standby.signal", l.h1.hasStandbySignal)
	failOver := func() {
		leader, c := l.leader(), l.coordinator()
		l.beginFault("%s is cut off with its clients; the coordinator on %s is of the old release: %v", leader, c, c.oldRelease.Load())
		l.isolate(leader)
		l.requireFailover(leader, 18*time.Second)
		l.recoverCluster()
	}
	l.upgradeProxy(l.h1)
	l.upgradeAgent(l.h1)
	failOver()
	for _, h := range l.hosts {
		l.upgradeProxy(h)
	}
	l.mustReach("a failover is predicted to succeed", func() bool { return l.h1.status.Load().failoverPossible() })
	failOver()
	for _, h := range l.h1.others() {
		l.upgradeAgent(h)
	}
	switchover(l)
}

// upgradeAgent replaces the host's agent, and checks that the leader goes on.
func (l *lab) upgradeAgent(h *host) {
	leader := l.leader()
	l.beginFault("the agent on %s is upgraded", h)
	h.agent.stop(syscall.SIGTERM)
	h.agent.args[0] = l.path("lsnproxy")
	h.agent.start()
	l.holdFault(5 * time.Second)
	if l.requireWrites(2*time.Second, l.hosts...); l.leader() != leader {
		l.fatalf("the upgrade of the agent changed the leader")
	}
}
