package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// network connects Nodes. It drops every third packet, and all packets of a node that is cut off.
type network struct {
	t       *testing.T
	handled atomic.Int32

	mu    sync.Mutex
	nodes map[string]*Node
	cut   string
	sent  int
}

func (w *network) start(id string) *Node {
	n := New(Options{
		Self: id, Send: func(to string, packet []byte) { w.send(id, to, packet) }, Apply: func([]Entry) {},
		Handle: func(context.Context, Request) Response { w.handled.Add(1); return Response{Found: true} },
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[id] = n
	go n.Run(w.t.Context())
	return n
}

func (w *network) send(from, to string, packet []byte) {
	if len(packet) > MaxPacket {
		w.t.Errorf("a packet has %d bytes", len(packet))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, n := range w.nodes {
		if id != from && (to == "" || to == id) && w.cut != id && w.cut != from {
			if w.sent = w.sent*31%1009 + 7; w.sent%3 != 0 {
				n.Receive(from, packet)
			}
		}
	}
}

func (w *network) cutOff(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut = id
}

func onNetwork(t *testing.T, test func(t *testing.T, w *network)) {
	synctest.Test(t, func(t *testing.T) { test(t, &network{t: t, nodes: map[string]*Node{}}) })
}

func expectInForce(t *testing.T, n *Node, want ...string) {
	t.Helper()
	var got []string
	for _, e := range n.ActiveEntries() {
		got = append(got, e.Target)
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("%s has %q in force, want %q", n.options.Self, got, want)
	}
}

func mustPut(t *testing.T, n *Node, target string, held bool) Entry {
	t.Helper()
	e, err := n.Activate(Key{"block", target}, held)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func TestChangesOnBothSidesOfAPartitionMerge(t *testing.T) {
	onNetwork(t, func(t *testing.T, w *network) {
		a, b := w.start("a"), w.start("b")
		// The author's clock is an hour ahead.
		a.Merge([]Entry{{Key: Key{"block", "x"}, Version: time.Now().Add(time.Hour).UnixMicro()}})
		time.Sleep(time.Minute)
		expectInForce(t, b, "x")
		w.cutOff("b")
		if _, err := a.Deactivate(Key{"block", "x"}); err != nil {
			t.Fatal(err)
		}
		mustPut(t, a, "y", false)
		mustPut(t, b, "z", false)
		time.Sleep(time.Minute)
		expectInForce(t, b, "x", "z")
		w.cutOff("")
		time.Sleep(time.Minute)
		late := w.start("c")
		late.Sync(t.Context(), []string{"a", "b"})
		for _, n := range []*Node{a, b, late} {
			expectInForce(t, n, "y", "z")
		}
	})
}

func TestHeldEntryExpiresOnlyWithoutItsAuthor(t *testing.T) {
	onNetwork(t, func(t *testing.T, w *network) {
		a, b := w.start("a"), w.start("b")
		e := mustPut(t, a, "x", true)
		renewFor := func(d time.Duration) {
			for range d / SyncInterval {
				if time.Sleep(SyncInterval); !a.Renew(e) {
					t.Fatal("the author lost its entry")
				}
			}
		}
		renewFor(3 * HoldTimeout)
		expectInForce(t, b, "x")
		w.cutOff("a")
		renewFor(2 * HoldTimeout)
		expectInForce(t, b)
		w.cutOff("")
		renewFor(HoldTimeout)
		expectInForce(t, b, "x")
		if _, err := b.Deactivate(e.Key); err != nil {
			t.Fatal(err)
		}
		a.Sync(t.Context(), []string{"b"})
		if a.Renew(e) {
			t.Error("a renewal overrode a later command")
		}
		mustPut(t, a, "x", false)
		a.WithdrawCommand(e)
		expectInForce(t, a, "x")
	})
}

func TestEntriesAreBounded(t *testing.T) {
	onNetwork(t, func(t *testing.T, w *network) {
		a := w.start("a")
		for i := range 2 * maxLifted {
			a.WithdrawCommand(mustPut(t, a, fmt.Sprint("lifted", i), false))
		}
		for i := range MaxTargets {
			mustPut(t, a, fmt.Sprint(i), false)
		}
		if _, err := a.Activate(Key{"block", "one more"}, false); err == nil || errors.Is(err, ErrUnchanged) {
			t.Errorf("beyond the limit, Put returned %v", err)
		}
		b := w.start("b")
		b.Sync(t.Context(), []string{"a"})
		if got := len(b.Entries()); got != MaxTargets+maxLifted {
			t.Errorf("%d entries arrived", got)
		}
	})
}

func TestRequestIsHandledOnce(t *testing.T) {
	onNetwork(t, func(t *testing.T, w *network) {
		a := w.start("a")
		w.start("b")
		for range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			got := a.Call(ctx, []string{"b", "silent"}, Request{Action: SignalClient})
			if cancel(); len(got) != 1 || !got["b"].Found {
				t.Errorf("responses: %+v", got)
			}
		}
		if got := w.handled.Load(); got != 20 {
			t.Errorf("20 requests were handled %d times", got)
		}
	})
}

// FuzzDecode checks that a decoded message can be encoded again, and that a cancel request is never
// taken for a control packet.
func FuzzDecode(f *testing.F) {
	f.Add(message{Entries: []Entry{{Key: Key{"block", "x"}}}, ID: 1, Request: &Request{Action: Confirm}}.encode())
	f.Fuzz(func(t *testing.T, packet []byte) {
		m, isControl := decode(packet)
		if _, ok := decode(m.encode()); !ok {
			t.Error("an encoded message is not recognized")
		}
		if isControl && string(packet[4:8]) == "\x04\xd2\x16\x2e" {
			t.Error("a cancel request was taken for a control packet")
		}
	})
}
