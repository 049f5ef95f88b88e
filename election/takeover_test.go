package election

import (
	"context"
	"testing"
	"time"
)

// takeOver starts a new process with a proxy's member identity, and returns the old process, now
// its guest.
func (g *group) takeOver(id string) (old *Node) {
	g.t.Helper()
	old = g.nodes[id]
	o := g.options[id]
	var next *Node
	ready := make(chan struct{})
	handover, err := old.Leave(timeoutContext(g.t, time.Minute), func(b []byte) {
		select {
		case <-ready:
			next.HearGuest(b)
		default: // the new process has not started yet
		}
	})
	if err != nil {
		g.t.Fatal(err)
	}
	o.Seat, o.Guest = handover, old.Hear
	if next, err = Start(o); err != nil {
		g.t.Fatal(err)
	}
	close(ready)
	g.nodes[id] = next
	g.t.Cleanup(func() { old.Stop(timeoutContext(g.t, time.Second)) })
	return old
}

// awaitRenewal waits until a proxy holds a lease that it requested after this call began.
func (g *group) awaitRenewal(what string, n *Node, epoch uint64) {
	g.t.Helper()
	beyond := time.Now().Add(n.options.Lease)
	g.waitFor(what, func() bool {
		e, until, ok := n.MayWrite(time.Now())
		return ok && e == epoch && until.After(beyond)
	})
}

// Every proxy is taken over, including the coordinator, and one of them twice. Old and new
// processes keep renewing their leases, learn of a fence, and delay it until they acknowledge.
func TestTakeOver(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	d := g.decide("pg1:5432", three...)
	for _, id := range three {
		g.awaitRenewal(id+" may write", g.nodes[id], d.Epoch)
	}
	var guests []*Node
	for _, id := range append(three, three[0]) {
		g.awaitCoordinator(three...)
		old := g.takeOver(id)
		g.awaitRenewal("the new process of "+id+" may write", g.nodes[id], d.Epoch)
		g.awaitRenewal("the old process of "+id+" may write yet", old, d.Epoch)
		guests = append(guests, old)
	}
	g.awaitRenewal("the first process may write yet", guests[0], d.Epoch)
	if s := guests[0].State(); s.Trouble != "" || s.Coordinates || s.Coordinator == "" {
		t.Errorf("a guest has the state %+v", s)
	}

	fence := g.decide("", three...)
	for _, id := range three {
		g.nodes[id].Acknowledge(fence.Epoch)
	}
	for _, old := range guests {
		g.waitFor("the guests hear of the fence", func() bool { return old.State().Decree.Epoch == fence.Epoch })
		if g.awaitCoordinator(three...).IsFenced(fence.Epoch) && old.MayFinish(d.Epoch, time.Now()) {
			t.Error("fenced while a guest may write")
		}
		old.Acknowledge(fence.Epoch)
	}
	g.waitFor("the fence is in force", func() bool { return g.awaitCoordinator(three...).IsFenced(fence.Epoch) })
}

// The old process resumes its member identity if no new process takes it.
func TestTakeOverAborted(t *testing.T) {
	g := newGroup(t, three...)
	g.start(three...)
	d := g.decide("pg1:5432", three...)
	n := g.awaitCoordinator(three...)
	handover, err := n.Leave(timeoutContext(t, time.Minute), func([]byte) {})
	if err == nil {
		err = n.Return(timeoutContext(t, time.Minute), handover)
	}
	if err != nil {
		t.Fatal(err)
	}
	g.awaitRenewal("it may write", n, d.Epoch)
	if again := g.decide("pg2:5432", three...); again.Epoch != d.Epoch+1 {
		t.Errorf("the epoch after %d is %d", d.Epoch, again.Epoch)
	}
}

// A standalone proxy hands over its decree. The old process's lease then gets an expiry, and the
// new process's fence waits for that or for an acknowledgement.
func TestTakeOverAlone(t *testing.T) {
	ctx := context.Background()
	old := startStandalone(t)
	d := Decree{Epoch: 1, SystemID: 7, Leader: "a:5432", Timeline: 1}
	if err := old.Decide(ctx, Decree{}, d); err != nil {
		t.Fatal(err)
	}
	for range 500 { // the lease must have changed by the time Leave or Return returns
		handover, err := old.Leave(ctx, func([]byte) {})
		if err != nil {
			t.Fatal(err)
		}
		if _, until, ok := old.MayWrite(time.Now()); !ok || time.Until(until) > old.options.Lease {
			t.Fatalf("the guest may write: %v, until %v", ok, until)
		}
		if err := old.Return(ctx, handover); err != nil {
			t.Fatal(err)
		}
		if _, until, ok := old.MayWrite(time.Now()); !ok || time.Until(until) < time.Hour {
			t.Fatalf("after Return, MayWrite is %v, until %v", ok, until)
		}
	}

	g := &group{t: t, nodes: map[string]*Node{"only": old}, options: map[string]Options{"only": old.options}}
	old = g.takeOver("only")
	n := g.nodes["only"]
	t.Cleanup(func() { n.Stop(ctx) })
	if s := n.State(); !s.Decree.Equal(d) {
		t.Errorf("the next process has the decree %+v", s.Decree)
	}
	g.awaitRenewal("the guest may write", old, d.Epoch)
	fence := Decree{Epoch: 2, SystemID: 7}
	if err := n.Decide(ctx, d, fence); err != nil {
		t.Fatal(err)
	}
	n.Acknowledge(2)
	if err := n.Fenced(ctx, 2); err != nil {
		t.Error(err)
	}
	if old.MayFinish(1, time.Now()) {
		t.Error("fenced while the guest may write")
	}
}
