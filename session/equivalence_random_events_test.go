package session_test

import (
	"net"
	groups "sync"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// maxTakeOvers limits the take-overs performed in a scene, because each needs another proxy.
const maxTakeOvers = 3

// proxyChain is an equivalence.Target: proxies that take over from each other in turn.
type proxyChain struct {
	t       *testing.T
	mu      groups.Mutex
	proxies []*proxy // the first one accepts clients
	reloads int
}

func (c *proxyChain) Dial() (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return net.Dial("tcp", c.proxies[0].addr)
}

func (c *proxyChain) Start(e equivalence.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch p := c.proxies[0]; {
	case e == equivalence.Reload:
		c.reloads++
		o := p.options
		o.Statements += c.reloads % 3
		p.server.Configure(o)
	case len(c.proxies) > 1:
		c.proxies = c.proxies[1:]
		p.handOver(c.t, c.proxies[0], nil)
	}
}

// TestRandomSessionsAcrossTakeOvers adds pipelining, take-overs, reloads and several login roles.
func TestRandomSessionsAcrossTakeOvers(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	st := newSceneEnv(t)
	st.topics = []string{equivalence.Pipelining, equivalence.Events, equivalence.Logins}
	st.without = []string{"anew"} // startup parameters, which TestRandomSessions covers
	st.playScenes(t, 1, 200, 2000)
}

// TestRandomSessionsWithShadowing prepares the same statements repeatedly while their names resolve
// to different objects.
func TestRandomSessionsWithShadowing(t *testing.T) {
	pgtest.Long(t)
	playTopic(t, equivalence.Shadowing)
}

// TestRandomSessionsWithHiddenState changes session state by dynamic SQL.
func TestRandomSessionsWithHiddenState(t *testing.T) {
	pgtest.Long(t)
	playTopic(t, equivalence.Hidden)
}

// playTopic plays scenes that consist mostly of one topic.
func playTopic(t *testing.T, topic string) {
	t.Parallel()
	st := newSceneEnv(t)
	st.topics, st.only, st.without = []string{topic, equivalence.Logins}, []string{"discard"}, []string{"anew"}
	st.playScenes(t, 1, 500, 1800)
}
