package main

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// waitLimit is how long a scene waits for something to happen. The limits that a scene checks are
// shorter, so that a slow system is measured and not only rejected.
const waitLimit = 45 * time.Second

// poll calls whyNot until it returns "" or the time is up, and returns its last result.
func (l *lab) poll(limit time.Duration, whyNot func() string) string {
	for deadline := time.Now().Add(limit); ; time.Sleep(25 * time.Millisecond) {
		if why := whyNot(); why == "" || time.Now().After(deadline) {
			return why
		}
	}
}

func (l *lab) becomesTrue(limit time.Duration, condition func() bool) bool {
	return l.poll(limit, func() string {
		if condition() {
			return ""
		}
		return "false"
	}) == ""
}

// mustReach waits for a step of the set-up. It gives up early if a service exits.
func (l *lab) mustReach(what string, condition func() bool) {
	reached := l.becomesTrue(2*time.Minute, func() bool {
		if s := l.crashed.Load(); s != nil {
			l.abortf("the %s on %s exited while the lab waited until %s", s.name, s.host, what)
		}
		return condition()
	})
	if !reached {
		l.abortf("timed out waiting until %s", what)
	}
}

// require waits for something that the system under test must do, and ends the scene if it does
// not.
func (l *lab) require(limit time.Duration, what string, condition func() bool) {
	if !l.becomesTrue(limit, condition) {
		l.fatalf("expected within %s: %s", seconds(limit), what)
	}
	l.logf("%s", what)
}

// holdFault waits until the fault has lasted this long. It is for scenes in which something must
// not happen, so that there is no condition to wait for.
func (l *lab) holdFault(d time.Duration) { time.Sleep(time.Until(l.faultAt.Add(d))) }

// holdForComparison makes a fault last equally long for both systems of a comparison, because the
// time to recover depends on it.
func (l *lab) holdForComparison() {
	if l.Compare {
		l.holdFault(20 * time.Second)
		time.Sleep(rand.N(patroniLoopWait))
	}
}

// requireNewLeader waits until a server other than old has been promoted, and returns its host.
func (l *lab) requireNewLeader(old *host) (leader *host) {
	l.require(waitLimit, "another server is promoted", func() bool {
		leader = l.leader()
		return leader != nil && leader != old
	})
	return leader
}

// requireWrites waits for writes on old and new connections at the hosts' proxies, and checks that
// neither kind has paused for longer than the limit since the fault.
func (l *lab) requireWrites(limit time.Duration, hosts ...*host) {
	l.requireProgress(limit, hosts, sessionWrite, newSessionWrite)
	l.result.Writable = 0
	for _, h := range hosts {
		pause := longestPause(l.history.snapshot(), h.id, l.faultAt, time.Now(), sessionWrite, newSessionWrite)
		l.result.Writable = max(l.result.Writable, pause)
	}
	l.logf("writes paused for %s", seconds(l.result.Writable))
}

// requireReads is like requireWrites for the sessions that only read.
func (l *lab) requireReads(limit time.Duration, hosts ...*host) {
	l.requireProgress(limit, hosts, monotonicRead)
}

func (l *lab) requireProgress(limit time.Duration, hosts []*host, kinds ...opKind) {
	since := time.Now()
	why := l.poll(waitLimit, func() string { return l.whyNoProgress(since, hosts, kinds...) })
	if why != "" {
		l.fatalf("%s, %s after the fault", why, seconds(time.Since(l.faultAt)))
	}
	ops := l.history.snapshot()
	for _, h := range hosts {
		for _, kind := range kinds {
			if pause := longestPause(ops, h.id, l.faultAt, time.Now(), kind); pause > limit {
				l.failf("no %s at %s for %s (limit %s)", kind, h, seconds(pause), seconds(limit))
			}
		}
	}
}

// requireWritesOrNotReady waits until each of the proxies either writes or says that it cannot.
func (l *lab) requireWritesOrNotReady(hosts ...*host) {
	if l.System == systemPatroni {
		return
	}
	since := time.Now()
	for _, h := range hosts {
		l.require(greenWhileBlockedLimit, fmt.Sprintf("the proxy on %s writes or is not ready", h), func() bool {
			status := h.status.Load()
			return status.at.After(since) && !status.ready || l.history.succeededSince(since, h.id, newSessionWrite)
		})
	}
}

func (l *lab) whyNoProgress(since time.Time, hosts []*host, kinds ...opKind) string {
	for _, h := range hosts {
		for _, kind := range kinds {
			if !l.history.succeededSince(since, h.id, kind) {
				return fmt.Sprintf("no %s succeeds at %s", kind, h)
			}
		}
	}
	return ""
}

// whyNotStreaming returns "" if there is one leader and both other servers stream from it,
// according to what the servers have said after the given time.
func (l *lab) whyNotStreaming(since time.Time) string {
	if recent := time.Now().Add(-time.Second); recent.After(since) {
		since = recent
	}
	leader := l.leader()
	if leader == nil {
		return "no server is a leader"
	}
	for _, h := range leader.others() {
		switch state := h.server.Load(); {
		case !state.at.After(since):
			return fmt.Sprintf("the server on %s does not respond", h)
		case state.timeline != 0:
			return fmt.Sprintf("the servers on %s and %s are both leaders", leader, h)
		case !leader.server.Load().streamsTo(h, since):
			return fmt.Sprintf("the server on %s does not stream from the leader on %s", h, leader)
		}
	}
	return ""
}

// whyProxiesNotReady returns "" if every proxy is ready for writes and can use every server.
func (l *lab) whyProxiesNotReady(since time.Time) string {
	if l.System == systemPatroni {
		return ""
	}
	for _, h := range l.hosts {
		status := h.status.Load()
		if !status.at.After(since) || !status.ready {
			return fmt.Sprintf("the proxy on %s is not ready", h)
		}
		for _, node := range status.Nodes {
			if node.State != "usable" {
				return fmt.Sprintf("the proxy on %s shows %s as %s", h, node.Address, node.State)
			}
		}
	}
	return ""
}

// awaitWhole waits until the cluster is whole: it has one leader and two streaming followers, and
// every proxy is ready and has acknowledged a write. It returns what is missing if the time is up,
// and the time since which both followers have streamed without a break, which is zero if they do not.
func (l *lab) awaitWhole(since time.Time) (streamingAt time.Time, missing string) {
	missing = l.poll(time.Until(since.Add(l.WholeLimit)), func() string {
		if why := l.whyNotStreaming(since); why != "" {
			streamingAt = time.Time{}
			return why
		}
		if streamingAt.IsZero() {
			streamingAt = time.Now()
		}
		if why := l.whyProxiesNotReady(since); why != "" {
			return why
		}
		recent := time.Now().Add(-2 * time.Second)
		if recent.Before(since) {
			recent = since
		}
		return l.whyNoProgress(recent, l.hosts, newSessionWrite)
	})
	return streamingAt, missing
}
