package election

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// Two ends of a link exchange probes in virtual time, with the default intervals. Each case gives
// the faults that the ends report after 10 seconds. No other fault may be reported at any time.
func TestLinkFaults(t *testing.T) {
	const a, b, s = 0, 1, time.Second
	type drop func(from int, p protocol, at time.Duration) bool
	for name, c := range map[string]struct {
		drops drop
		want  string
	}{
		"healthy":        {func(int, protocol, time.Duration) bool { return false }, ""},
		"peer is down":   {func(_ int, _ protocol, at time.Duration) bool { return at > 2*s }, ""},
		"nothing from b": {func(from int, _ protocol, _ time.Duration) bool { return from == b }, "b:TCP:out b:UDP:out"},
		"short cut":      {func(_ int, _ protocol, at time.Duration) bool { return at > 2*s && at < 4*s }, ""},
		"TCP returns late": {func(_ int, p protocol, at time.Duration) bool {
			return at > s && at < 6*s+time.Duration(p)*2*s
		}, ""},
		"no UDP from the start": {func(_ int, p protocol, _ time.Duration) bool { return p == udp }, "a:UDP:in a:UDP:out b:UDP:in b:UDP:out"},
		"no TCP later":          {func(_ int, p protocol, at time.Duration) bool { return p == tcp && at > 2*s }, "a:TCP:in a:TCP:out b:TCP:in b:TCP:out"},
		"no UDP from a":         {func(from int, p protocol, _ time.Duration) bool { return p == udp && from == a }, "a:UDP:out b:UDP:in"},
		"no TCP from b":         {func(from int, p protocol, _ time.Duration) bool { return p == tcp && from == b }, "a:TCP:in b:TCP:out"},
	} {
		times, start := newLinkTimes(s, s), time.Now()
		var ends [2]link
		var faults []string
		for at := time.Duration(0); at <= 10*s; at += times.interval[udp] {
			now := start.Add(at)
			faults = nil
			for from := range ends {
				for p := range protocolCount {
					if at%times.interval[p] == 0 && !c.drops(from, p, at) {
						ends[1-from].recordProbe(times, now, p, ends[from].receives(times, now))
					}
					in, out := ends[from].blockedDirections(times, now, p)
					for direction, blocked := range map[string]bool{"in": in, "out": out} {
						if f := fmt.Sprintf("%c:%v:%s", 'a'+from, p, direction); blocked {
							faults = append(faults, f)
							if !strings.Contains(c.want, f) {
								t.Errorf("%s: %s is reported after %v", name, f, at)
							}
						}
					}
				}
			}
		}
		slices.Sort(faults)
		if got := strings.Join(faults, " "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestChooseProtocols(t *testing.T) {
	times, now := newLinkTimes(time.Second, time.Second), time.Now()
	const small, medium, large = maxDatagram, maxPreferUDP, maxPreferUDP + 1
	for _, c := range []struct {
		udpWorks, tcpWorks bool
		size               int
		mayDuplicate       bool
		useUDP, useTCP     bool
	}{
		{false, false, small, true, true, false}, // as for an older version
		{false, false, medium, true, false, true},
		{true, true, small, true, true, false},
		{true, true, medium, true, true, false},
		{true, true, large, true, false, true},
		{true, false, large, true, true, false},
		{false, true, small, true, true, true},
		{false, true, small, false, false, true},
		{false, true, medium, true, false, true},
	} {
		l := link{lastProbe: now, peerReceives: [...]bool{udp: c.udpWorks, tcp: c.tcpWorks}}
		if u, v := l.chooseProtocols(times, now, c.size, c.mayDuplicate); u != c.useUDP || v != c.useTCP {
			t.Errorf("%+v: got UDP %v, TCP %v", c, u, v)
		}
	}
}

// newReceiver returns a gossip without a network, which appends the received messages to got.
func newReceiver(got *[][]byte) *gossip {
	g := &gossip{id: "self", log: slog.New(slog.DiscardHandler), times: newLinkTimes(time.Second, time.Second), changed: func() {}}
	g.receive = func(b []byte) { *got = append(*got, b) }
	g.mu.members = map[string]*member{}
	return g
}

// Fragments may arrive in any order, and a repetition completes a message that has lost some.
func TestFragmentsAndBatches(t *testing.T) {
	var got, all [][]byte
	g := newReceiver(&got)
	for _, size := range []int{maxDatagram + 1, 3 * fragmentDataSize, maxMessage} {
		message := make([]byte, size)
		seededReader{rand.New(rand.NewPCG(1, 1))}.Read(message)
		message[0] = formatVersion
		all = append(all, message)
		fragments := splitMessage(message)
		got = nil
		for _, f := range slices.Backward(fragments[1:]) {
			g.NotifyMsg(f)
			g.NotifyMsg(f)
		}
		if len(got) > 0 {
			t.Errorf("%d bytes: an incomplete message was delivered", size)
		}
		if g.NotifyMsg(fragments[0]); len(got) != 1 || !bytes.Equal(got[0], message) {
			t.Errorf("%d bytes: the message was not reassembled", size)
		}
		fragments[1][fragmentHeaderSize]++
		for _, f := range fragments {
			g.NotifyMsg(f)
		}
		if len(got) != 1 {
			t.Errorf("%d bytes: a damaged message was delivered", size)
		}
	}
	got = nil
	frames := batchMessages(all)
	for _, f := range frames {
		g.NotifyMsg(f)
	}
	if len(frames) != 2 || !slices.EqualFunc(got, all, bytes.Equal) {
		t.Errorf("%d frames delivered %d messages", len(frames), len(got))
	}
	for i := range 3 * maxPartialMessages {
		g.NotifyMsg(splitMessage(all[1][i:])[0])
	}
	if n := len(g.mu.fragments.partial); n != maxPartialMessages {
		t.Errorf("%d incomplete messages are kept", n)
	}
}

// FuzzFrames feeds two arbitrary frames to the transport, which must not panic.
func FuzzFrames(f *testing.F) {
	probe := append([]byte{frameProbe}, mustMarshalJSON(linkProbe{ID: "peer", Address: netip.MustParseAddrPort("127.0.0.1:7946"), Via: tcp})...)
	fragments := splitMessage(make([]byte, maxDatagram+1))
	f.Add(fragments[0], fragments[1])
	f.Add(probe, batchMessages([][]byte{probe, fragments[1]})[0])
	f.Fuzz(func(t *testing.T, first, second []byte) {
		var got [][]byte
		g := newReceiver(&got)
		g.NotifyMsg(first)
		g.NotifyMsg(second)
		if faults := g.listLinkFaults(); len(faults) > 0 {
			t.Errorf("two frames caused a fault: %v", faults)
		}
		g.snapshotMembers()
	})
}

// A probe makes a member alive until its probes stop. It neither moves a live member to another
// address nor revives a process that has left.
func TestProbesAndHealth(t *testing.T) {
	g, now := newReceiver(new([][]byte)), time.Now()
	p := linkProbe{ID: "peer", Address: netip.MustParseAddrPort("127.0.0.1:1"), Meta: meta{Incarnation: 1}}
	want := func(when string, health Health, address string) {
		t.Helper()
		g.refreshMember(g.mu.members["peer"], now)
		if members, _ := g.snapshotMembers(); members["peer"].Health != health || members["peer"].Address != address {
			t.Errorf("%s: %+v", when, members["peer"])
		}
	}
	g.applyProbe(p, now)
	want("after the first probe", Alive, "127.0.0.1:1")
	p.Address = netip.MustParseAddrPort("127.0.0.1:2")
	g.applyProbe(p, now)
	want("after a probe with the same ID from elsewhere", Alive, "127.0.0.1:1")
	now = now.Add(g.times.timeout[tcp])
	want("without probes", Failed, "127.0.0.1:1")
	g.applyProbe(p, now)
	want("after a move", Alive, "127.0.0.1:2")
	node := g.mu.members["peer"].node
	node.Meta = mustMarshalJSON(meta{Incarnation: 1, Leaving: true})
	g.NotifyLeave(&node)
	g.applyProbe(p, now)
	want("after a delayed probe", Left, "127.0.0.1:2")
	p.Meta.Incarnation++
	g.applyProbe(p, now)
	want("after a restart", Alive, "127.0.0.1:2")
}

// This proxy's own address and duplicates in the join list do not count as missing members.
func TestJoinList(t *testing.T) {
	g := newReceiver(new([][]byte))
	g.bind, g.mu.address = netip.MustParseAddrPort("0.0.0.0:7946"), "203.0.113.1:17946"
	resolve := func(entry string) ([]netip.AddrPort, error) {
		switch entry {
		case "unknown":
			return nil, errors.New("no such host")
		case "service":
			return []netip.AddrPort{netip.MustParseAddrPort("203.0.113.1:17946"), netip.MustParseAddrPort("203.0.113.2:7946")}, nil
		}
		return g.resolveJoinAddress(entry)
	}
	for entries, want := range map[string]string{
		"203.0.113.1:17946 203.0.113.2:7946 203.0.113.3": "[203.0.113.2:7946 203.0.113.3:7946] 2 true",
		"127.0.0.1:7946 127.0.0.1:7947":                  "[127.0.0.1:7947] 1 true",
		"203.0.113.2:7946 203.0.113.2:7946 unknown":      "[203.0.113.2:7946] 2 false",
		"service": "[203.0.113.2:7946] 0 true",
	} {
		l := resolveJoinList(strings.Fields(entries), resolve, g.isOwnAddress)
		if got := fmt.Sprint(l.addresses, l.others, l.hasSelf); got != want {
			t.Errorf("%s: got %s, want %s", entries, got, want)
		}
	}
}

// With one protocol blocked from the start, the proxies bootstrap, replicate a large record and get
// write leases. Each names the fault until it ends.
func TestOneProtocolBlocked(t *testing.T) {
	pgtest.Long(t)
	for p := range protocolCount {
		t.Run(p.String(), func(t *testing.T) {
			g := newGroup(t, three...)
			g.setOptions(func(o *Options) { o.tcpProbeInterval, o.Key = 200*time.Millisecond, bytes.Repeat([]byte{7}, 32) }, three...)
			for _, from := range g.options {
				for _, to := range g.options {
					g.network.blockedPaths[path{from.Bind, to.Bind, p}] = true
				}
			}
			g.start(three...)
			first := g.decide("pg1:5432", three...)
			planned := first
			planned.Plan = mustMarshalJSON(strings.Repeat("x", maxPlan-2))
			for _, id := range three {
				n := g.nodes[id]
				g.waitFor(id+" has the large record and may write", func() bool {
					if !n.State().Decree.Equal(planned) {
						_ = g.awaitCoordinator(three...).Decide(timeoutContext(t, time.Second), first, planned) // checked by the next call
						return false
					}
					return mayWrite(n, first.Epoch)
				})
				var want []LinkFault
				for _, peer := range without(three, id) {
					want = append(want, LinkFault{peer, p.String(), g.options[peer].Bind, g.options[id].Bind})
				}
				g.waitFor(id+" names the fault", func() bool { return slices.Equal(n.State().LinkFaults, want) })
			}
			g.network.mu.Lock()
			clear(g.network.blockedPaths)
			g.network.mu.Unlock()
			for _, id := range three {
				g.waitFor(id+" reports no fault", func() bool { return len(g.nodes[id].State().LinkFaults) == 0 })
			}
		})
	}
}
