package main

import (
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"
)

// mistakes are the faults that an operator causes, and planned work. Each undoes itself or asks for a
// person with a warning in the status.
var mistakes = []fault{
	{name: "restored with standby.signal", onFollower: true, keepsLeader: true, cause: func(l *lab, h, _ *host) { h.restoreOldBackup("standby.signal") }},
	{name: "restored with recovery.signal", onFollower: true, keepsLeader: true, cause: func(l *lab, h, _ *host) {
		l.expectRival(h)
		h.restoreOldBackup("recovery.signal")
	}},
	{name: "promoted by hand", onFollower: true, keepsLeader: true, cause: func(l *lab, h, _ *host) {
		l.expectRival(h)
		h.mustQuery("SELECT pg_promote(false)")
	}},
	{name: "agent given a wrong directory", keepsLeader: true, cause: giveAgentWrongDirectory},
	{name: "agent stopped", keepsLeader: true, cause: func(_ *lab, h, _ *host) { h.agent.stop(syscall.SIGTERM) }},
	{name: "http_token changed on the proxies only", keepsLeader: true, cause: rotateToken},
	{name: "password of the agents' role changed", keepsLeader: true, cause: rotatePassword},
	{name: "delayed standby while all proxies are down", onFollower: true, keepsLeader: true, cause: delayStandby},
	{name: "PostgreSQL restarted", cause: func(l *lab, h, _ *host) { h.tryPgCtl("restart", "-m", "fast") }},
	{name: "switchover", cause: func(l *lab, _, _ *host) {
		if err := l.switchOver(); err != nil {
			l.failf("%v", err)
		}
	}},
}

// correction is what a person does about a mistake, once the status asks for it.
type correction struct {
	warning string // a part of the warning
	node    *host  // the node that the warning must name
	correct func()
}

// correctMistake waits for the warning about the pending mistake, if there is one, and obeys it.
func (l *lab) correctMistake(name string) {
	c := l.pending
	if l.pending = nil; c == nil {
		return
	}
	warning := ""
	if l.becomesTrue(waitLimit, func() bool { warning = l.findWarning(c.node, c.warning); return warning != "" }) {
		l.logf("PERSON NEEDED after %q: %s", name, warning)
		l.result.Corrections++
	} else {
		l.failf("after %q no warning about %s says %q", name, c.node, c.warning)
		l.printDiagnosis()
	}
	c.correct()
}

// findWarning returns a proxy's warning about the node that contains the text, or "".
func (l *lab) findWarning(node *host, text string) string {
	for _, h := range l.hosts {
		for _, c := range h.status.Load().Failover.Concerns {
			if c.Node == node.address(serverPort) && strings.Contains(c.Why, text) {
				return c.Why
			}
		}
	}
	return ""
}

// expectRival prepares for the host's server to accept writes beside the leader. Its agent stops it,
// and leaves the rest to a person.
func (l *lab) expectRival(h *host) {
	leader := l.leader()
	h.isRival.Store(true)
	l.pending = &correction{warning: "run lsnproxy rejoin", node: h, correct: func() {
		h.tryPgCtl("stop", "-m", "immediate") // the warning can come before it has archived its timeline
		h.mustRun(l.owner, "find", l.path("archive"), "-name", fmt.Sprintf("%08X*", leader.server.Load().timeline+1), "-delete")
		h.rejoin(leader)
	}}
}

// restoreOldBackup replaces the server's data with the backup from the start of the lab, while its
// agent runs. With recovery.signal, recovery ends at the end of that backup.
func (h *host) restoreOldBackup(signal string) {
	l := h.lab
	settings := l.readFile(h.path("data", "postgresql.conf"))
	recovery := l.readFile(h.path("data", "postgresql.auto.conf")) + l.restoreCommand()
	if signal == "recovery.signal" {
		recovery += "recovery_target = immediate\nrecovery_target_action = promote\n"
	}
	h.tryPgCtl("stop", "-m", "fast")
	h.mustRun(l.owner, "find", h.path("data"), "-mindepth", "1", "-delete")
	h.mustRun(l.owner, "cp", "-a", l.path("backup")+"/.", h.path("data"))
	l.writeFile(h.path("data", "postgresql.conf"), settings, 0o600)
	l.writeFile(h.path("data", "postgresql.auto.conf"), recovery, 0o600)
	l.writeFile(h.path("data", signal), "", 0o600)
	h.tryPgCtl("start")
}

// tryPgCtl runs pg_ctl on the host's server. It can fail because the agent stops that server.
func (h *host) tryPgCtl(args ...string) {
	l := h.lab
	if _, err := h.run(l.owner, append([]string{l.pgProgram("pg_ctl"), "-D", h.path("data"), "-l", h.logPath("postgres")}, args...)...); err != nil {
		l.logf("%v", err)
	}
}

// giveAgentWrongDirectory restarts the agent with an old copy of the cluster as its data directory.
func giveAgentWrongDirectory(l *lab, h, _ *host) {
	h.mustRun(l.owner, "cp", "-a", l.path("backup"), h.path("copy"))
	restartAgent := func(data string) {
		h.agent.stop(syscall.SIGTERM)
		h.writeAgentConfig(data)
		h.agent.start()
	}
	restartAgent(h.path("copy"))
	l.pending = &correction{warning: "agent.data", node: h, correct: func() {
		if out, err := h.run(l.owner, "diff", "-rq", l.path("backup"), h.path("copy")); err != nil {
			l.failf("the agent changed a directory that is not its node's: %s", out)
		}
		restartAgent(h.path("data"))
		l.must(os.RemoveAll(h.path("copy")))
	}}
}

func rotateToken(l *lab, h, _ *host) {
	token := rand.Text() + rand.Text()
	l.token.Store(&token)
	for _, o := range l.hosts {
		l.writeFile(o.path("proxy.yaml"), l.proxyConfig(o), 0o600)
		o.proxy.stop(syscall.SIGTERM)
		o.proxy.start()
		since := time.Now()
		l.require(waitLimit, fmt.Sprintf("the proxy on %s writes", o), func() bool { return l.history.succeededSince(since, o.id, newSessionWrite) })
	}
	l.pending = &correction{warning: "http_token", node: h, correct: func() {
		for _, o := range l.hosts {
			o.writeAgentConfig(o.path("data"))
		}
	}}
}

func rotatePassword(l *lab, h, _ *host) {
	next := rand.Text()
	l.leader().mustQuery("ALTER ROLE rewind PASSWORD '" + next + "'")
	l.pending = &correction{warning: "password authentication failed", node: h, correct: func() {
		l.writeFile(l.path(".pgpass"), "*:*:*:rewind:"+next+"\n*:*:*:*:"+password+"\n", 0o600)
	}}
}

func delayStandby(l *lab, h, _ *host) {
	setDelay := func(sql string) {
		h.mustQuery(sql)
		h.mustQuery("SELECT pg_reload_conf()")
	}
	setDelay("ALTER SYSTEM SET recovery_min_apply_delay = '1h'")
	h.tryPgCtl("restart", "-m", "fast") // it receives no WAL until it has replayed what it has
	for _, o := range l.hosts {
		o.proxy.kill()
	}
	l.holdFault(10 * time.Second)
	setDelay("ALTER SYSTEM RESET recovery_min_apply_delay")
}
