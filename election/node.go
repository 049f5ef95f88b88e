// Package election decides who coordinates the proxies, which decree stands, and
// who holds a write lease: memberlist membership and messages carry etcd's raft
// core.
//
// Gossip informs, it never decides. A decree stands once a majority of the
// voters has it on disk. A proxy writes only under a lease of the decree that
// stands; docs/failover.md has the rules and why they suffice.
package election

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Node is this proxy's part in the election: core, and around it the clock, the
// disk and the network.
type Node struct {
	options Options
	began   time.Time // core's time is counted from here
	state   atomic.Pointer[State]

	acknowledged   atomic.Uint64
	report         atomic.Pointer[[]byte]
	membersChanged atomic.Bool   // gossip has news of the members
	wakeup         chan struct{} // one of these has changed

	inbox     chan []byte
	calls     chan loopCall
	forwards  chan outgoing
	fromGuest chan outgoing // what it says
	stop      chan struct{}
	stopped   chan struct{} // the loop has ended

	// Of the loop once it runs.
	gossip     *gossip      // nil: alone, or a guest
	disk       *disk        // likewise
	sendToHost func([]byte) // takes what this process says as a guest; nil: it is none

	oldGossip sync.WaitGroup // of gossip that has ended

	mu struct {
		sync.Mutex
		changed chan struct{} // closed at the next change
		waiting map[requestID]chan<- error
		closing bool
	}
}

// How many messages wait for the loop; more are dropped, which raft is made for, and
// cancel requests are, too.
const (
	maxInbox    = 1024
	maxForwards = 64
)

// Start takes part. The proxy's part ends with Stop.
func Start(o Options) (*Node, error) {
	o.setDefaults()
	if err := o.Check(); err != nil {
		return nil, err
	}
	n := &Node{
		options: o, began: time.Now(), wakeup: make(chan struct{}, 1),
		inbox: make(chan []byte, maxInbox), calls: make(chan loopCall),
		forwards: make(chan outgoing, maxForwards), fromGuest: make(chan outgoing, maxForwards),
		stop: make(chan struct{}), stopped: make(chan struct{}),
	}
	n.mu.changed, n.mu.waiting = make(chan struct{}), map[requestID]chan<- error{}
	handover, err := decodeHandover(o.Seat)
	if err != nil {
		return nil, err
	}
	incarnation := randomNumber()
	s, err := n.openResources(incarnation, handover)
	if err != nil {
		return nil, err
	}
	n.gossip, n.disk = s.gossip, s.disk
	c := newCore(o.settings(), peer{id: o.ID, number: s.stored.bootstrap.Number, incarnation: incarnation}, s.stored)
	c.sharing.hasGuest = handover != nil
	if err := n.applyEffects(c, c.step(0, nil)); err != nil {
		n.closeResources(0)
		return nil, err
	}
	// Ended by Stop, which waits for it.
	go n.loop(c)
	return n, nil
}

func (o *Options) settings() settings {
	return settings{
		heartbeat: o.Heartbeat, election: o.Election, lease: o.Lease,
		hold:   o.Lease + time.Duration(float64(o.Lease)*o.Drift),
		voters: o.Voters, expect: o.Expect, standalone: o.Bind == "", warn: o.Log.Warn,
	}
}

// enqueueMessage takes a message from the network.
func (n *Node) enqueueMessage(b []byte) {
	select {
	case n.inbox <- b:
	default:
	}
}

// wakeLoop has the loop look at what has changed.
func (n *Node) wakeLoop() {
	select {
	case n.wakeup <- struct{}{}:
	default:
	}
}

// onMembersChanged has the loop look at the members.
func (n *Node) onMembersChanged() {
	n.membersChanged.Store(true)
	n.wakeLoop()
}

// loop owns core. If the disk fails it ends: a proxy that cannot write down its
// vote has none, and its lease runs out.
func (n *Node) loop(c *core) {
	defer close(n.stopped)
	heartbeat := time.NewTicker(n.options.Heartbeat)
	defer heartbeat.Stop()
	w := statusLogger{minDuration: n.options.Lease}
	for {
		var happened func()
		var e loopCall
		select {
		case b := <-n.inbox:
			happened = func() { c.receive(b) }
		case e = <-n.calls:
			if e.betweenSteps {
				e.run(c)
			} else {
				happened = func() { e.run(c) }
			}
		case m := <-n.forwards:
			happened = func() { c.sendForwarded(m) }
		case m := <-n.fromGuest:
			happened = func() { c.relayFromGuest(m) }
		case <-n.wakeup:
			happened = func() { n.applyPendingInputs(c) }
		case <-heartbeat.C:
		case <-n.stop:
			n.publishStopped(nil)
			return
		}
		if err := n.applyEffects(c, c.step(time.Since(n.began), happened)); err != nil {
			n.options.Log.Error("this proxy takes no part in elections any more", "error", err)
			n.publishStopped(err)
			return
		}
		if e.done != nil {
			close(e.done)
		}
		n.logStatusChanges(&w)
	}
}

// applyPendingInputs hands what others have left for the loop to core.
func (n *Node) applyPendingInputs(c *core) {
	c.acknowledge(n.acknowledged.Load())
	if r := n.report.Load(); r != nil {
		c.setReport(*r)
	}
	if n.gossip != nil && n.membersChanged.Swap(false) {
		_, peers := n.gossip.snapshotMembers()
		c.setMembers(peers)
	}
}

// applyEffects does what a step wants done, in the order that makes it safe.
func (n *Node) applyEffects(c *core, e effects) error {
	if n.disk != nil {
		if err := n.disk.write(e.persist); err != nil {
			return err
		}
	}
	if e.stateChanged || e.leaseRenewed {
		n.publishState(c, e.stateChanged)
	}
	for _, m := range e.send {
		n.send(m)
	}
	if n.gossip != nil {
		n.gossip.advertiseCluster(c.self.cluster)
	}
	for _, a := range e.results {
		n.deliverResult(a)
	}
	for _, r := range e.received {
		if n.options.Received != nil {
			n.options.Received(r.from, r.body)
		}
	}
	return nil
}

// send sends a message by the way that there is.
func (n *Node) send(m outgoing) {
	switch {
	case m.toGuest:
		if n.options.Guest != nil {
			n.options.Guest(m.body)
		}
	case n.sendToHost != nil:
		n.sendToHost(m.encode())
	case n.gossip != nil:
		n.gossip.send(m.to, m.body)
	}
}

func (n *Node) deliverResult(a requestResult) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if waiting, ok := n.mu.waiting[a.to]; ok {
		delete(n.mu.waiting, a.to)
		waiting <- a.err // has room for one
	}
}

// publishState publishes a new picture of the state.
func (n *Node) publishState(c *core, changed bool) {
	n.state.Store(n.buildState(c))
	if changed {
		n.notifyChanged()
	}
}

func (n *Node) notifyChanged() {
	n.mu.Lock()
	defer n.mu.Unlock()
	close(n.mu.changed)
	n.mu.changed = make(chan struct{})
}

// publishStopped ends all that waits for the loop, and takes the lease back.
func (n *Node) publishStopped(err error) {
	s := *n.State()
	s.Lease, s.Coordinates, s.Coordinator, s.Quorum = Lease{}, false, "", false
	s.Trouble = "stopped"
	if err != nil {
		s.Trouble = "the disk has failed: " + err.Error()
	}
	n.state.Store(&s)
	n.notifyChanged()
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, waiting := range n.mu.waiting {
		delete(n.mu.waiting, id)
		waiting <- ErrUnknown
	}
}

// loopCall is something that the loop does for another goroutine.
type loopCall struct {
	run          func(*core)
	betweenSteps bool          // two steps, when nothing is half done; else as a part of one
	done         chan struct{} // closed when its effects are carried out
}

// callInStep runs f in a step of the loop, and reports whether it did.
func (n *Node) callInStep(f func(*core)) bool { return n.runOnLoop(loopCall{run: f}) }

// callBetweenSteps is call between two steps.
func (n *Node) callBetweenSteps(f func(*core)) bool {
	return n.runOnLoop(loopCall{run: f, betweenSteps: true})
}

// runOnLoop returns when State shows what has come of the errand, and all that it had to say is said.
func (n *Node) runOnLoop(e loopCall) bool {
	e.done = make(chan struct{})
	select {
	case n.calls <- e:
	case <-n.stopped:
		return false
	}
	select {
	case <-e.done:
	case <-n.stopped: // the disk has failed in that step
	}
	return true
}

// submitAndWait has core ask the voters for something, and waits for the outcome.
func (n *Node) submitAndWait(ctx context.Context, f func(*core) requestID) error {
	outcome := make(chan error, 1)
	var id requestID
	ok := n.callInStep(func(c *core) {
		id = f(c)
		n.mu.Lock()
		defer n.mu.Unlock()
		n.mu.waiting[id] = outcome
	})
	if !ok {
		return ErrStopped
	}
	select {
	case err := <-outcome:
		return err
	case <-ctx.Done():
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.waiting, id)
	return ctx.Err()
}

// Stop gives back the lease and, if another can take it, the office of the
// coordinator, says goodbye to the others, and ends everything that Start began.
// Until ctx ends it waits for the others to hear of it.
func (n *Node) Stop(ctx context.Context) {
	n.mu.Lock()
	again := n.mu.closing
	n.mu.closing = true
	n.mu.Unlock()
	if again {
		<-n.stopped
		return
	}
	n.Release()
	n.awaitNewCoordinator(ctx)
	close(n.stop)
	<-n.stopped
	timeout := time.Second
	if until, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(until))
	}
	n.closeResources(timeout)
}

// Release gives the lease back for good, before Stop does, and the office of the coordinator. When it
// returns, that has been said.
func (n *Node) Release() { n.callInStep((*core).releaseLease) }

// awaitNewCoordinator waits until another coordinates, if this proxy does and another can.
func (n *Node) awaitNewCoordinator(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, n.options.Election)
	defer cancel()
	others := false
	for _, v := range n.State().Voters {
		others = others || v.Present && v.ID != n.options.ID
	}
	for others {
		changed := n.Changed()
		s := n.State()
		if s.Coordinator != n.options.ID && s.Coordinator != "" || s.Trouble == "stopped" {
			return
		}
		select {
		case <-changed:
		case <-n.stopped:
			return
		case <-ctx.Done():
			return
		}
	}
}

// closeResources closes the network and the disk.
func (n *Node) closeResources(timeout time.Duration) {
	if n.gossip != nil {
		n.gossip.close(timeout)
	}
	if n.disk != nil {
		if err := n.disk.close(); err != nil {
			n.options.Log.Warn("closing the record of elections", "error", err)
		}
	}
	n.oldGossip.Wait()
}

// State is what this proxy knows now. It never waits.
func (n *Node) State() *State { return n.state.Load() }

// Changed gives a channel that is closed at the next change of the state. Ask for
// it before looking at the state, and no change is missed. Renewals of the lease
// are no change.
func (n *Node) Changed() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.changed
}
