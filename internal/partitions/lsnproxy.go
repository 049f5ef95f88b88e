package main

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"syscall"
	"time"
)

// startProxies starts a proxy on each host, and then the agents.
func (l *lab) startProxies() {
	// The servers' user may have no access to the original file.
	l.writeFile(l.path("lsnproxy"), l.readFile(l.Binary), 0o755)
	key := make([]byte, 32)
	rand.Read(key)
	l.writeFile(l.path("key"), base64.StdEncoding.EncodeToString(key), 0o600)
	for _, h := range l.hosts {
		l.makeDir(h.path("proxy"))
		l.writeFile(h.path("proxy.yaml"), l.proxyConfig(h), 0o600)
		h.proxy = h.addService("proxy", nil, l.path("lsnproxy"), "serve", "--config", h.path("proxy.yaml"))
		for _, setting := range l.Settings {
			h.proxy.args = append(h.proxy.args, "--set", setting)
		}
		if l.scene.upgrade {
			h.proxy.args[0] = l.OldBinary
			h.oldRelease.Store(true)
		}
		h.proxy.start()
	}
	l.placeCoordinator()
	if !l.scene.upgrade {
		l.mustReach("a failover is predicted to succeed", func() bool { return l.h2.status.Load().failoverPossible() })
		l.startAgents(l.path("lsnproxy"))
		if l.Agents && l.System == systemLsnproxy {
			l.mustReach("the leader's agent has created standby.signal", l.h1.hasStandbySignal)
		}
	}
}

func (l *lab) proxyConfig(h *host) string {
	mode := "promote"
	if l.System == systemObserve {
		mode = "observe\n  patroni: [" + l.joinHosts(func(o *host) string {
			return fmt.Sprintf(`{node: "%s", url: "http://%s"}`, o.address(serverPort), o.address(patroniPort))
		}) + "]"
	}
	config := fmt.Sprintf(`nodes: [%s]
listen: %s
http: %s
http_token: %s
monitor: {user: lsnproxy, password: %s}
cluster:
  id: %s
  bind: %s
  join: [%s]
  voters: [%s]
  key_file: %s
  data: %s
failover:
  durability: %s
  mode: %s
`, l.joinAddresses(serverPort), h.address(clientPort), h.address(httpPort), *l.token.Load(), password,
		h.proxyID(), h.address(gossipPort), l.joinAddresses(gossipPort), l.joinHosts((*host).proxyID), l.path("key"), h.path("proxy"),
		l.Durability, mode)
	if l.scene.config != nil {
		config += l.scene.config(l) + "\n"
	}
	return config
}

func (h *host) proxyID() string { return fmt.Sprint("p", h.id) }

// placeCoordinator restarts the coordinator until the proxy that the scene needs is elected.
func (l *lab) placeCoordinator() {
	for range 20 {
		since := time.Now()
		l.mustReach("the proxies are ready", func() bool { return l.whyProxiesNotReady(since) == "" && l.coordinator() != nil })
		c := l.coordinator()
		if l.scene.coordinator.allows(c) {
			l.logf("the coordinator is on %s", c)
			return
		}
		c.proxy.stop(syscall.SIGTERM)
		c.proxy.start()
	}
	l.abortf("the coordinator is never elected where the scene needs it")
}

// startAgents starts an agent on each host, unless -agents is false.
func (l *lab) startAgents(binary string) {
	if !l.Agents {
		return
	}
	for _, h := range l.hosts {
		h.writeAgentConfig(h.path("data"))
		h.agent = h.addService("agent", l.owner, binary, "agent", "--config", h.path("agent.yaml"))
		h.agent.start()
	}
}

func (h *host) writeAgentConfig(data string) {
	l := h.lab
	l.writeFile(h.path("agent.yaml"), fmt.Sprintf(`http_token: %s
agent:
  node: %s
  data: %s
  pg_bin: %s
  proxies: [%s]
  connection: user=rewind dbname=postgres
`, *l.token.Load(), h.address(serverPort), data, l.PGBin, l.joinAddresses(httpPort)), 0o600)
}

func (h *host) hasStandbySignal() bool {
	_, err := os.Stat(h.path("data", "standby.signal"))
	return err == nil
}

// switchOver runs lsnproxy switchover and waits for its result.
func (l *lab) switchOver() error {
	_, err := l.h1.run(nil, l.path("lsnproxy"), "switchover", "--http", l.h1.address(httpPort))
	return err
}

// repairManually does what an operator would try: it restarts all proxies and agents, and rejoins
// the servers that do not follow the leader.
func (l *lab) repairManually() {
	l.logf("HUMAN ACTION: restart the proxies and agents, and rejoin servers")
	for _, h := range l.hosts {
		h.proxy.kill()
		h.agent.kill()
	}
	if leader := l.leader(); leader != nil {
		for _, h := range leader.others() {
			if leader.server.Load().streamsTo(h, time.Now().Add(-2*time.Second)) {
				continue
			}
			for _, pid := range h.findProcesses("postgres") {
				_ = syscall.Kill(pid, syscall.SIGCONT) // the agent may have suspended it
			}
			h.rejoin(leader)
		}
	}
	for _, h := range l.hosts {
		h.boot()
	}
}

// rejoin runs lsnproxy rejoin on the host.
func (h *host) rejoin(leader *host) {
	l := h.lab
	_, err := h.run(l.owner, l.path("lsnproxy"), "rejoin", "--data", h.path("data"), "--pg-bin", l.PGBin,
		"--source", fmt.Sprintf("host=%s port=%d user=rewind dbname=postgres", leader.Address, serverPort))
	if err != nil {
		l.logf("%v", err)
	}
}
