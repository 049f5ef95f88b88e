package election

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestMain checks for leaked goroutines. It ignores memberlist's probe of a departed member, which
// ends up to a second after Shutdown.
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(pgtest.FailOnPanics(m), goleak.IgnoreTopFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"))
}

// testNetwork is the loopback network between the proxies of a test. It can drop all traffic
// between chosen pairs.
type testNetwork struct {
	mu           sync.Mutex
	blockedPairs map[[2]string]bool // blocked address pairs; either order blocks both directions
	blockedPaths map[path]bool
}

// path is one protocol in one direction between two addresses.
type path struct {
	from, to string
	protocol protocol
}

func (w *testNetwork) isPathBlocked(p path) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.blockedPaths[p]
}

func (w *testNetwork) isBlocked(a, b string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.blockedPairs[[2]string{a, b}] || w.blockedPairs[[2]string{b, a}]
}

// testTransport is one proxy's memberlist transport on a testNetwork.
type testTransport struct {
	*memberlist.NetTransport
	network *testNetwork
	self    string
}

var errCut = errors.New("cut by the test")

func (s *testTransport) WriteTo(b []byte, to string) (time.Time, error) {
	return s.WriteToAddress(b, memberlist.Address{Addr: to})
}

func (s *testTransport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	if s.network.isBlocked(s.self, to.Addr) || s.network.isPathBlocked(path{s.self, to.Addr, udp}) {
		return time.Now(), nil // drop the datagram silently
	}
	return s.NetTransport.WriteToAddress(b, to)
}

func (s *testTransport) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	return s.DialAddressTimeout(memberlist.Address{Addr: to}, timeout)
}

func (s *testTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if s.network.isBlocked(s.self, to.Addr) {
		return nil, errCut
	}
	if s.network.isPathBlocked(path{s.self, to.Addr, tcp}) {
		time.Sleep(timeout / 10) // dropped packets end in a timeout
		return nil, errCut
	}
	return s.NetTransport.DialAddressTimeout(to, timeout)
}

// group is a set of proxies on the loopback interface.
type group struct {
	t       *testing.T
	network *testNetwork
	options map[string]Options
	nodes   map[string]*Node
}

func newGroup(t *testing.T, ids ...string) *group {
	t.Helper()
	g := &group{t: t, network: &testNetwork{blockedPairs: map[[2]string]bool{}, blockedPaths: map[path]bool{}}, options: map[string]Options{}, nodes: map[string]*Node{}}
	var addresses []string
	for range ids {
		addresses = append(addresses, ports.NextAddress())
	}
	for i, id := range ids {
		g.options[id] = Options{
			ID: id, Bind: addresses[i], Join: addresses, Dir: t.TempDir(), Voters: ids,
			Heartbeat: 20 * time.Millisecond, Election: 200 * time.Millisecond, Lease: time.Second,
			Log:       slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelInfo})).With("proxy", id),
			transport: g.network.transport,
		}
	}
	t.Cleanup(func() {
		for _, n := range g.nodes {
			n.Stop(timeoutContext(t, time.Second))
		}
	})
	return g
}

func (w *testNetwork) transport(host string, port int) (memberlist.Transport, error) {
	tr, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
		BindAddrs: []string{host}, BindPort: port, Logger: slog.NewLogLogger(slog.DiscardHandler, 0),
	})
	return &testTransport{tr, w, fmt.Sprintf("%s:%d", host, port)}, err
}

// testLog writes the proxies' logs to standard error if ELECTION_LOG is set. It avoids t.Log,
// because a proxy may log after its test has ended.
type testLog struct{ t *testing.T }

func (l testLog) Write(b []byte) (int, error) {
	if os.Getenv("ELECTION_LOG") != "" {
		os.Stderr.Write(b)
	}
	return len(b), nil
}

func timeoutContext(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

func (g *group) start(ids ...string) {
	g.t.Helper()
	for _, id := range ids {
		n, err := Start(g.options[id])
		if err != nil {
			g.t.Fatal(err)
		}
		g.nodes[id] = n
	}
}

// kill simulates a crash: it stops a proxy while it is partitioned, so that no leave message gets
// out.
func (g *group) kill(id string) {
	g.setPartitioned(id, true)
	g.nodes[id].Stop(timeoutContext(g.t, time.Millisecond))
	delete(g.nodes, id)
	g.setPartitioned(id, false)
}

// setPartitioned cuts a proxy off from all others, or reconnects it.
func (g *group) setPartitioned(id string, cut bool) {
	g.network.mu.Lock()
	defer g.network.mu.Unlock()
	for other, o := range g.options {
		if other != id {
			g.network.blockedPairs[[2]string{g.options[id].Bind, o.Bind}] = cut
		}
	}
}

// waitFor waits up to a minute until cond returns true, and fails the test otherwise.
func (g *group) waitFor(what string, cond func() bool) {
	g.t.Helper()
	for end := time.Now().Add(time.Minute); !cond(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			for id, n := range g.nodes {
				g.t.Logf("%s: %+v", id, *n.State())
			}
			g.t.Fatalf("timed out waiting until: %s", what)
		}
	}
}

// awaitCoordinator waits until the named proxies agree on a coordinator among them, and returns it.
func (g *group) awaitCoordinator(among ...string) *Node {
	g.t.Helper()
	var found *Node
	g.waitFor("one coordinator among "+fmt.Sprint(among), func() bool {
		id := g.nodes[among[0]].State().Coordinator
		for _, a := range among {
			if g.nodes[a].State().Coordinator != id {
				return false
			}
		}
		found = g.nodes[id]
		return found != nil && slices.Contains(among, id) && found.State().Coordinates
	})
	return found
}

// submit runs a request on the coordinator among the named proxies, again if that proxy's term ends first. A disk
// write that lasts as long as the tests' election timeout is enough for that. The request must be repeatable.
func (g *group) submit(request func(context.Context, *Node) error, among ...string) {
	g.t.Helper()
	g.waitFor("a coordinator completes the request", func() bool {
		err := request(timeoutContext(g.t, time.Minute), g.awaitCoordinator(among...))
		if err != nil && !errors.Is(err, ErrNotCoordinator) && !errors.Is(err, ErrUnknown) {
			g.t.Fatal(err)
		}
		return err == nil
	})
}

// decide commits a decree with the given leader and the next epoch, through the coordinator among
// the named proxies.
func (g *group) decide(leader string, among ...string) Decree {
	g.t.Helper()
	var to Decree
	g.waitFor("decided that "+leader+" leads", func() bool {
		n := g.awaitCoordinator(among...)
		from := n.State().Decree
		if to.Epoch != 0 && from.Equal(to) { // an attempt with an unknown outcome has succeeded
			return true
		}
		to = Decree{Epoch: from.Epoch + 1, SystemID: 9, Leader: leader, Timeline: uint32(from.Epoch + 1)}
		return n.Decide(timeoutContext(g.t, time.Second), from, to) == nil
	})
	return to
}

func mayWrite(n *Node, epoch uint64) bool {
	e, _, ok := n.MayWrite(time.Now())
	return ok && e == epoch
}

var three = []string{"a", "b", "c"}

// Three proxies bootstrap a cluster, elect a coordinator and get write leases. After the
// coordinator is killed, the other two continue. It then restarts from its disk and catches up.
func TestThree(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	first := g.decide("pg1:5432", three...)
	for _, id := range three {
		g.waitFor(id+" may write", func() bool { return mayWrite(g.nodes[id], first.Epoch) })
		s := g.nodes[id].State()
		if !s.Decree.Equal(first) {
			t.Errorf("%s has the decree %v", id, s.Decree)
		}
		if s.Self.Address != g.options[id].Bind {
			t.Errorf("%s says that it is at %s", id, s.Self.Address)
		}
	}
	gone := g.awaitCoordinator(three...).options.ID
	rest := slices.DeleteFunc(slices.Clone(three), func(id string) bool { return id == gone })
	g.kill(gone)
	second := g.decide("pg2:5432", rest...)
	for _, id := range rest {
		g.waitFor(id+" may write", func() bool { return mayWrite(g.nodes[id], second.Epoch) })
	}
	g.start(gone)
	g.waitFor("the killed one is back", func() bool { return mayWrite(g.nodes[gone], second.Epoch) })
	g.awaitCoordinator(three...)
}

// A fence waits for an unreachable proxy's write lease to expire, but not for proxies that have
// acknowledged.
func TestFence(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	first := g.decide("pg1:5432", three...)
	for _, id := range three {
		g.waitFor(id+" may write", func() bool { return mayWrite(g.nodes[id], first.Epoch) })
	}
	n := g.awaitCoordinator(three...)
	lost := three[(slices.Index(three, n.options.ID)+1)%3]
	g.setPartitioned(lost, true)
	fence := Decree{Epoch: first.Epoch + 1, SystemID: 9}
	// With one proxy cut off, a pause of the election timeout ends the coordinator's term. Its successor must go on.
	others := slices.DeleteFunc(slices.Clone(three), func(id string) bool { return id == lost })
	g.waitFor("the fence is decided", func() bool {
		n = g.awaitCoordinator(others...)
		return n.State().Decree.Epoch == fence.Epoch || n.Decide(timeoutContext(t, 5*time.Second), first, fence) == nil
	})
	for id, other := range g.nodes {
		if id != lost {
			other.Acknowledge(fence.Epoch)
		}
	}
	// Call IsFenced first: a lease that is still valid afterwards was also valid then.
	if n.IsFenced(fence.Epoch) && g.nodes[lost].MayFinish(first.Epoch, time.Now()) {
		t.Error("fenced while a proxy may write")
	}
	g.submit(func(ctx context.Context, n *Node) error { return n.Fenced(ctx, fence.Epoch) }, others...)
	if g.nodes[lost].MayFinish(first.Epoch, time.Now()) {
		t.Error("fenced while a proxy may write")
	}
	if s := g.nodes[lost].State(); s.Decree.Epoch != first.Epoch {
		t.Errorf("the one cut off has heard of epoch %d", s.Decree.Epoch)
	}
	g.setPartitioned(lost, false)
	g.waitFor("the lost one knows", func() bool { return g.nodes[lost].State().Decree.Epoch == fence.Epoch })
}
