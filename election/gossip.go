package election

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// gossip wraps memberlist, which provides the member list and the message transport. The safety of
// the election does not depend on the member list. Its methods are safe for concurrent use.
type gossip struct {
	id      string
	list    *memberlist.Memberlist
	bind    netip.AddrPort
	join    []string
	times   linkTimes
	log     *slog.Logger
	receive func([]byte) // called with each received message; may keep the slice, and must not block
	changed func()       // called when the members have changed; must not block
	stop    chan struct{}
	wait    sync.WaitGroup

	mu struct {
		sync.Mutex
		meta      meta
		address   string
		members   map[string]*member
		fragments reassembler
		again     chan struct{} // signals that this proxy's metadata must be advertised again
	}
}

// member is what gossip knows about another proxy.
type member struct {
	node memberlist.Node // a copy, because memberlist modifies the original
	meta meta
	// gossipHealth is memberlist's opinion. The member's health is Alive despite Failed there
	// while its link probes arrive.
	gossipHealth Health
	health       Health
	since        time.Time

	link         link
	faults       [protocolCount]LinkFault
	lastTCPProbe time.Time
	// tcpQueue holds the messages to send over TCP. Each member has its own sending goroutine, so
	// that an unresponsive member does not delay the others.
	tcpQueue chan []byte
}

// meta is the metadata that a member advertises, in at most memberlist.MetaMaxSize bytes.
type meta struct {
	Version     string `json:"v,omitempty"`
	Client      string `json:"c,omitempty"`
	Cancel      string `json:"x,omitempty"`
	HTTP        string `json:"h,omitempty"`
	Number      uint64 `json:"n"`
	Cluster     uint64 `json:"k,omitempty"`
	Incarnation uint64 `json:"i"`
	Leaving     bool   `json:"l,omitempty"` // memberlist's events do not distinguish leaving from failing
}

// maxText is the maximum length of each string in a member's gossip metadata.
const maxText = 80

func (m meta) isValid() bool {
	return max(len(m.Version), len(m.Client), len(m.Cancel), len(m.HTTP)) <= maxText
}

// startGossip opens the gossip port and starts joining the other members.
func startGossip(o Options, m meta, receive func([]byte), changed func()) (*gossip, error) {
	if largest := mustMarshalJSON(meta{m.Version, m.Client, m.Cancel, m.HTTP, math.MaxUint64, math.MaxUint64, math.MaxUint64, true}); len(largest) > memberlist.MetaMaxSize {
		// memberlist would panic on metadata this long
		return nil, errors.New("the version and addresses are too long for the gossip metadata")
	}
	g := &gossip{id: o.ID, join: o.Join, log: o.Log, receive: receive, changed: changed, stop: make(chan struct{})}
	g.mu.meta, g.mu.members, g.mu.again = m, map[string]*member{}, make(chan struct{}, 1)
	// A short election timeout must not make a busy host look like a blocked link.
	g.times = newLinkTimes(o.Election, cmp.Or(o.tcpProbeInterval, max(o.Election, time.Second)))
	c := memberlist.DefaultLANConfig()
	c.Name, c.Label, c.SecretKey = o.ID, o.Label, o.Key
	c.Delegate, c.Events, c.Conflict = g, g, g
	c.EnableCompression = false // messages are small
	c.TCPTimeout = 2 * time.Second
	c.DeadNodeReclaimTime = 10 * time.Second // a proxy may restart with a different address
	c.Logger = log.New(memberlistLogWriter{o.Log}, "", 0)
	var err error
	c.BindAddr, c.BindPort, err = resolveHostPort(o.Bind)
	if err != nil {
		return nil, err
	}
	c.AdvertisePort = c.BindPort
	if o.Advertise != "" {
		c.AdvertiseAddr, c.AdvertisePort, err = resolveHostPort(o.Advertise)
		if err != nil {
			return nil, err
		}
	}
	if o.transport != nil {
		c.Transport, err = o.transport(c.BindAddr, c.BindPort)
		if err != nil {
			return nil, err
		}
	}
	g.list, err = memberlist.Create(c)
	if err != nil {
		return nil, fmt.Errorf("could not open the gossip port: %w", err)
	}
	bindIP, _ := netip.ParseAddr(c.BindAddr) // resolveHostPort formatted it
	g.bind = netip.AddrPortFrom(bindIP, uint16(c.BindPort))
	// gossip.close stops these goroutines and waits for them.
	g.wait.Go(g.joinLoop)
	g.wait.Go(g.probeLoop)
	return g, nil
}

// resolveHostPort resolves host:port to an IP address and a port, because memberlist does not accept
// host names.
func resolveHostPort(address string) (string, int, error) {
	a, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return "", 0, err
	}
	host := "0.0.0.0"
	if a.IP != nil {
		host = a.IP.String()
	}
	return host, a.Port, nil
}

// address returns this proxy's advertised gossip address. It avoids memberlist's LocalNode, which
// returns a pointer to data that memberlist modifies.
func (g *gossip) address() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.address
}

// advertiseClusterID sets the cluster number in this proxy's metadata.
func (g *gossip) advertiseClusterID(cluster uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.meta.Cluster != cluster {
		g.mu.meta.Cluster = cluster
		select {
		case g.mu.again <- struct{}{}:
		default:
		}
	}
}

// close announces that this proxy is leaving, waiting no longer than the timeout. It then closes
// the port and waits for gossip's goroutines.
func (g *gossip) close(timeout time.Duration) {
	close(g.stop)
	g.mu.Lock()
	g.mu.meta.Leaving = true
	g.mu.Unlock()
	timeout = max(timeout, time.Millisecond)
	if err := errors.Join(g.list.UpdateNode(timeout/2), g.list.Leave(timeout/2)); err != nil {
		g.log.Debug("leave announcement was not confirmed", "error", err)
	}
	_ = g.list.Shutdown() // Shutdown can fail only for ports that are already closed
	g.wait.Wait()
}

// closeWithoutLeaving closes the gossip port without telling the other members that this proxy is
// leaving, because a new process is about to open the port under the same ID. It does not wait for
// the gossip goroutines to end.
func (g *gossip) closeWithoutLeaving() {
	close(g.stop)
	_ = g.list.Shutdown()
}

// NodeMeta implements memberlist.Delegate, as do GetBroadcasts, LocalState and
// MergeRemoteState.
func (g *gossip) NodeMeta(int) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	return mustMarshalJSON(g.mu.meta)
}

func (g *gossip) GetBroadcasts(int, int) [][]byte { return nil }
func (g *gossip) LocalState(bool) []byte          { return nil }
func (g *gossip) MergeRemoteState([]byte, bool)   {}

// NotifyJoin implements memberlist.EventDelegate, as do NotifyLeave and NotifyUpdate.
func (g *gossip) NotifyJoin(n *memberlist.Node)   { g.updateMember(n, Alive) }
func (g *gossip) NotifyLeave(n *memberlist.Node)  { g.updateMember(n, Failed) }
func (g *gossip) NotifyUpdate(n *memberlist.Node) { g.updateMember(n, Alive) }

// NotifyConflict implements memberlist.ConflictDelegate.
func (g *gossip) NotifyConflict(existing, other *memberlist.Node) {
	g.log.Error("two proxies have the same id", "id", existing.Name, "one", existing.Address(), "other", other.Address())
}

// maxMembers limits the number of known members, including failed and departed ones.
const maxMembers = 256

// updateMember records a membership event. memberlist calls it with its own locks held.
func (g *gossip) updateMember(n *memberlist.Node, health Health) {
	if n.Name == g.id {
		g.mu.Lock()
		g.mu.address = n.Address()
		g.mu.Unlock()
		return
	}
	var t meta
	if json.Unmarshal(n.Meta, &t) != nil || !t.isValid() {
		return
	}
	g.mu.Lock()
	m := g.getOrCreateMember(n.Name)
	if m == nil {
		g.mu.Unlock()
		return
	}
	now := time.Now()
	if health == Failed && t.Leaving {
		health = Left
	}
	// When memberlist loses a member whose probes arrive, the probes have the newer metadata.
	if health != Failed || !m.link.inContact(g.times, now) {
		m.node, m.meta = *n, t
	}
	if m.gossipHealth = health; health == Left {
		m.link = link{}
	}
	g.refreshMember(m, now)
	g.mu.Unlock()
	g.changed()
}

// getOrCreateMember returns the entry for a member. It returns nil if the ID is invalid or the list
// is full. The caller must hold mu.
func (g *gossip) getOrCreateMember(id string) *member {
	if g.mu.members[id] == nil && id != "" && len(id) <= MaxID && len(g.mu.members) < maxMembers {
		g.mu.members[id] = &member{}
	}
	return g.mu.members[id]
}

// snapshotMembers returns a copy of the list of other members, keyed by ID, in two forms: one for
// the published State, and one for the election's state machine.
func (g *gossip) snapshotMembers() (map[string]Member, map[string]peer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	members, peers := map[string]Member{}, map[string]peer{}
	for id, m := range g.mu.members {
		members[id] = Member{
			ID: id, Address: m.node.Address(), Version: m.meta.Version, Client: m.meta.Client,
			Cancel: m.meta.Cancel, HTTP: m.meta.HTTP, Health: m.health, Since: m.since,
		}
		peers[id] = peer{id: id, number: m.meta.Number, cluster: m.meta.Cluster, incarnation: m.meta.Incarnation, gone: m.health != Alive}
	}
	return members, peers
}

// memberlistLogWriter forwards memberlist's log lines to a slog.Logger.
type memberlistLogWriter struct{ log *slog.Logger }

func (l memberlistLogWriter) Write(b []byte) (int, error) {
	text := strings.TrimSpace(string(b))
	level := slog.LevelDebug
	if strings.HasPrefix(text, "[ERR]") || strings.HasPrefix(text, "[WARN]") {
		level = slog.LevelInfo // for example an unresponsive member, which State also shows
	}
	if strings.Contains(text, "Refuting an alive message for") { // expected after a take-over
		level = slog.LevelDebug
	}
	_, text, _ = strings.Cut(text, "] ")
	l.log.Log(context.Background(), level, text, "from", "gossip")
	return len(b), nil
}
