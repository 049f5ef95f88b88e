package session_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// startProxyWithSilenceTimeout starts a proxy whose links to the servers can drop all traffic. The proxy treats a server
// as unresponsive after the given time.
func startProxyWithSilenceTimeout(t *testing.T, after time.Duration) *proxy {
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		useLongWait(s)
		useLinks(s)
		s.watch.Timeout = after
		s.session.Silence = after
	})
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	return p
}

// blackholeFollower drops all traffic to the follower that serves the session.
func (p *proxy) blackholeFollower(t *testing.T, r *rawClient) {
	t.Helper()
	p.awaitRead(t, r)
	node := slices.IndexFunc(p.links, func(l *pgcluster.Link) bool {
		return strings.HasPrefix(r.showVariable("node"), l.Addr()+" follower")
	})
	if node < 0 {
		t.Fatalf("none of the links leads to %s", r.showVariable("node"))
	}
	p.links[node].Blackhole()
	t.Cleanup(func() { _ = p.links[node].Heal() })
}

// TestReadOnUnresponsiveFollower checks that a read sent to an unresponsive follower is retried on
// another node.
func TestReadOnUnresponsiveFollower(t *testing.T) {
	for _, ask := range []turn{query("select 2"), messageTurn(parse("", "select 2"), bind("", ""), execute("", 0), sync)} {
		p := startProxyWithSilenceTimeout(t, 250*time.Millisecond)
		r := p.dialRaw(t, nil)
		p.blackholeFollower(t, r)
		got := r.exchange(ask)
		if len(got) < 3 || got[len(got)-3] != "DataRow 2" {
			t.Errorf("%q", got)
		}
		r.expect(query("select 3"), "RowDescription", "DataRow 3", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
}

// TestTransactionOnUnresponsiveFollower checks that a READ ONLY transaction on an unresponsive follower
// fails, whether it is idle or running a statement.
func TestTransactionOnUnresponsiveFollower(t *testing.T) {
	const lost = "ErrorResponse 08006 server is not responding"
	for _, resting := range []bool{false, true} {
		p := startProxyWithSilenceTimeout(t, 250*time.Millisecond)
		r := p.dialRaw(t, nil)
		p.awaitRead(t, r)
		r.exchange(query("begin read only, isolation level repeatable read"))
		p.blackholeFollower(t, r)
		if resting {
			eventually(t, "the connection is given up", func() bool { return p.server.Stat().Silent > 0 })
		}
		r.expect(query("select 2"), lost, "ReadyForQuery E")
		r.exchange(query("rollback"))
		r.expect(query("select 3"), "RowDescription", "DataRow 3", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
}

// awaitRead waits until reads of the session go to a follower.
func (p *proxy) awaitRead(t *testing.T, r *rawClient) {
	t.Helper()
	p.awaitRelationMap(t, "postgres")
	eventually(t, "a read on a follower", func() bool {
		r.exchange(query("select 1"))
		return strings.Contains(r.showVariable("node"), " follower")
	})
}

// TestLongReadIsNotInterrupted checks that a slow statement is not interrupted while its server
// responds to health checks.
func TestLongReadIsNotInterrupted(t *testing.T) {
	p := startProxyWithSilenceTimeout(t, 2*time.Second) // long, because a busy machine may delay a follower's response
	r := p.dialRaw(t, nil)
	p.awaitRead(t, r)
	r.expect(query("select pg_sleep(3)"), "RowDescription", "DataRow ", "CommandComplete SELECT 1", "ReadyForQuery I")
	if n := p.server.Stat().Silent; n != 0 {
		t.Errorf("%d connections were given up", n)
	}
}
