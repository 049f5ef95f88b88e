package main

import (
	"fmt"
	"os/exec"
	"strings"
)

// Packets are dropped at the receiver, so that the sender gets no error. Packets that the servers'
// user sends carry a DSCP mark, by which a rule tells a server from the proxy on the same host.
const firewall = `table ip lab {
	chain input { type filter hook input priority 0; }
	chain output { type filter hook output priority 0; meta skuid %d ip dscp set cs1; }
}`

// Matches for drop and cut, in the syntax of nftables.
const allPackets, udpPackets = "", "meta l4proto udp"

var (
	gossipPackets    = fmt.Sprint("th dport ", gossipPort)
	gossipTCPPackets = fmt.Sprint("tcp dport ", gossipPort)
	packetsToServer  = fmt.Sprint("tcp dport ", serverPort)
)

func randomPackets(percent int) string { return fmt.Sprint("numgen random mod 100 < ", percent) }

func (l *lab) createFirewalls() {
	rules := fmt.Sprintf(firewall, l.owner.Uid)
	l.runClientNft(rules)
	for _, h := range l.hosts {
		h.mustRun(nil, "nft", rules)
	}
}

// runClientNft changes the rules of the client host, which is the lab's own network namespace.
func (l *lab) runClientNft(command string) {
	if out, err := exec.Command("nft", command).CombinedOutput(); err != nil {
		l.abortf("nft %s: %v: %s", command, err, strings.TrimSpace(string(out)))
	}
}

func dropRule(match string) string { return "add rule ip lab input " + match + " drop" }

// drop drops the matching packets in one direction.
func (l *lab) drop(from, to *host, match string) {
	to.mustRun(nil, "nft", dropRule("ip saddr "+from.Address+" "+match))
}

// cut drops the matching packets between two hosts in both directions.
func (l *lab) cut(a, b *host, match string) {
	l.drop(a, b, match)
	l.drop(b, a, match)
}

// cutAll drops the matching packets between all three hosts.
func (l *lab) cutAll(match string) {
	l.cut(l.h1, l.h2, match)
	l.cut(l.h1, l.h3, match)
	l.cut(l.h2, l.h3, match)
}

// isolate cuts a host off from the other two. Clients still reach it.
func (l *lab) isolate(h *host) {
	others := h.others()
	h.mustRun(nil, "nft", dropRule(fmt.Sprintf("ip saddr { %s, %s }", others[0].Address, others[1].Address)))
	for _, o := range others {
		l.drop(h, o, allPackets)
	}
}

// disconnect cuts a host off from the other two and from the clients. The lab's monitors still
// reach it.
func (l *lab) disconnect(h *host) {
	l.isolate(h)
	h.clientsCut.Store(true)
	h.mustRun(nil, "nft", dropRule(fmt.Sprint("tcp dport ", clientPort)))
	l.runClientNft(dropRule(fmt.Sprintf("ip saddr %s tcp sport %d", h.Address, clientPort)))
}

// cutReplication separates a server from the other servers. The proxies still reach it.
func (l *lab) cutReplication(h *host) {
	leader := l.leader()
	if leader == nil {
		l.fatalf("there is no leader")
	}
	for _, sender := range leader.server.Load().senders {
		for _, follower := range leader.others() {
			if sender.address == follower.Address && (h == leader || h == follower) {
				l.drop(leader, follower, "tcp dport "+sender.port)
			}
		}
	}
	for _, o := range h.others() {
		l.cut(o, h, packetsToServer+" ip dscp cs1")
	}
}

// cutFromProxies separates a server from all proxies. The other servers still reach it.
func (l *lab) cutFromProxies(h *host) {
	h.mustRun(nil, "nft", dropRule(packetsToServer+" ip dscp != cs1"))
}

func (l *lab) healNetwork() {
	const flush = "flush chain ip lab input"
	l.runClientNft(flush)
	for _, h := range l.hosts {
		h.mustRun(nil, "nft", flush)
		h.clientsCut.Store(false)
	}
}
