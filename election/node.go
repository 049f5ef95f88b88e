package election

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Node is this proxy's participant in the election. It runs the election's state machine on one
// goroutine (the event loop), and supplies the clock, disk and network for it. Its exported methods
// are safe for concurrent use.
type Node struct {
	options Options
	began   time.Time // the zero point of the state machine's clock
	state   atomic.Pointer[State]

	acknowledged   atomic.Uint64
	report         atomic.Pointer[[]byte]
	membersChanged atomic.Bool   // gossip has a new member list
	wakeup         chan struct{} // wakes the event loop when the acknowledged epoch, the status report or the member list has changed

	inbox     chan []byte
	calls     chan loopCall
	forwards  chan outgoingMessage
	fromGuest chan outgoingMessage // messages from the old process of a take-over
	stop      chan struct{}
	stopped   chan struct{} // closed when the loop has ended

	// Only the event loop's goroutine uses these fields while it runs.
	gossip     *gossip      // nil for a standalone proxy, and after the member identity was handed to a new process
	disk       *diskStore   // nil for a standalone proxy, and after the member identity was handed to a new process
	sendToHost func([]byte) // sends to the new process of a take-over; nil unless this is the old process

	oldGossip sync.WaitGroup // goroutines of the gossip instance that was closed for a take-over

	mu struct {
		sync.Mutex
		changed  chan struct{} // closed at the next change of State
		waiting  map[requestID]chan<- error
		closing  bool
		released bool // the write lease was given up on purpose, so its loss is not logged
	}
}

// Capacities of the loop's message queues. Excess messages are dropped, which Raft and forwarded
// cancel requests both tolerate.
const (
	maxInbox    = 1024
	maxForwards = 64
)

// Start validates the options, opens the disk and the gossip port, and joins the election. The
// caller must call Stop.
func Start(o Options) (*Node, error) {
	o.setDefaults()
	if err := o.Check(); err != nil {
		return nil, err
	}
	n := &Node{
		options: o, began: time.Now(), wakeup: make(chan struct{}, 1),
		inbox: make(chan []byte, maxInbox), calls: make(chan loopCall),
		forwards: make(chan outgoingMessage, maxForwards), fromGuest: make(chan outgoingMessage, maxForwards),
		stop: make(chan struct{}), stopped: make(chan struct{}),
	}
	n.mu.changed, n.mu.waiting = make(chan struct{}), map[requestID]chan<- error{}
	handover, err := decodeHandover(o.Seat)
	if err != nil {
		return nil, err
	}
	incarnation := newRandomID()
	s, err := n.openDiskAndGossip(incarnation, handover)
	if err != nil {
		return nil, err
	}
	n.gossip, n.disk = s.gossip, s.disk
	c := newStateMachine(o.settings(), peer{id: o.ID, number: s.stored.bootstrap.Number, incarnation: incarnation}, s.stored)
	c.sharing.hasGuest = handover != nil
	n.applyStateMachineOutput(c, c.processEvent(0, nil))
	// Stop ends the loop and waits for it.
	go n.runEventLoop(c)
	return n, nil
}

func (o *Options) settings() settings {
	return settings{
		heartbeat: o.Heartbeat, election: o.Election, lease: o.Lease,
		hold:   o.Lease + time.Duration(float64(o.Lease)*o.Drift),
		voters: o.Voters, expect: o.Expect, standalone: o.Bind == "", warn: o.Log.Warn, listUnchecked: o.ListUnchecked,
	}
}

// enqueueMessage queues a received message for the loop, or drops it if the queue is full.
func (n *Node) enqueueMessage(b []byte) {
	select {
	case n.inbox <- b:
	default:
	}
}

// wakeEventLoop wakes the event loop, so that it picks up the latest acknowledged epoch, status report
// and member list.
func (n *Node) wakeEventLoop() {
	select {
	case n.wakeup <- struct{}{}:
	default:
	}
}

// onMembersChanged makes the loop read the member list again.
func (n *Node) onMembersChanged() {
	n.membersChanged.Store(true)
	n.wakeEventLoop()
}

// runEventLoop runs the election's state machine until Stop is called.
func (n *Node) runEventLoop(c *stateMachine) {
	defer close(n.stopped)
	heartbeat := time.NewTicker(n.options.Heartbeat)
	defer heartbeat.Stop()
	w := statusLogger{minDuration: n.options.Lease}
	for {
		var happened func()
		var e loopCall
		select {
		case b := <-n.inbox:
			happened = func() { c.handleMessage(b) }
		case e = <-n.calls:
			if e.betweenSteps {
				e.run(c)
			} else {
				happened = func() { e.run(c) }
			}
		case m := <-n.forwards:
			happened = func() { c.sendForwardedMessage(m) }
		case m := <-n.fromGuest:
			happened = func() { c.relayFromOldProcess(m) }
		case <-n.wakeup:
			happened = func() { n.applyPendingInputs(c) }
		case <-heartbeat.C:
		case <-n.stop:
			n.publishStoppedState()
			return
		}
		if c.retryDiskWrites(time.Since(n.began), n.disk.write) {
			n.options.Log.Info("the election state was written; this proxy votes again")
		}
		n.applyStateMachineOutput(c, c.processEvent(time.Since(n.began), happened))
		if e.done != nil {
			close(e.done)
		}
		n.logStatusChanges(&w)
	}
}

// applyPendingInputs passes the latest acknowledged epoch, status report and member list to the
// election's state machine.
func (n *Node) applyPendingInputs(c *stateMachine) {
	c.acknowledgeEpoch(n.acknowledged.Load())
	if r := n.report.Load(); r != nil {
		c.setStatusReport(*r)
	}
	if n.gossip != nil && n.membersChanged.Swap(false) {
		_, peers := n.gossip.snapshotMembers()
		c.setMembers(peers)
	}
}

// applyStateMachineOutput carries out what one step of the state machine has requested. It writes to disk
// first. If the write fails, it sends none of the step's messages and suspends Raft.
func (n *Node) applyStateMachineOutput(c *stateMachine, e stateMachineOutput) {
	if n.disk != nil {
		if err := n.disk.write(e.persist); err != nil {
			n.options.Log.Error("could not write the election state; this proxy does not vote until the write succeeds", "error", err)
			e = c.suspendRaft(e, err)
		}
	}
	if e.stateChanged || e.leaseRenewed {
		n.publishState(c, e.stateChanged)
	}
	for _, m := range e.send {
		n.send(m)
	}
	if n.gossip != nil {
		n.gossip.advertiseClusterID(c.self.cluster)
	}
	for _, a := range e.results {
		n.deliverRequestResult(a)
	}
	for _, r := range e.received {
		if n.options.Received != nil {
			n.options.Received(r.from, r.body)
		}
	}
}

// send sends a message over gossip or, during a take-over, to or through the other process.
func (n *Node) send(m outgoingMessage) {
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

func (n *Node) deliverRequestResult(a requestResult) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if waiting, ok := n.mu.waiting[a.to]; ok {
		delete(n.mu.waiting, a.to)
		waiting <- a.err // the channel has capacity 1, so this does not block
	}
}

// publishState stores a new snapshot of the election state. If the changed argument is true, it
// also wakes the goroutines that wait on the channel from Node.Changed.
func (n *Node) publishState(c *stateMachine, changed bool) {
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

// publishStoppedState publishes a final State without a write lease and fails all pending requests.
func (n *Node) publishStoppedState() {
	s := *n.State()
	s.Lease, s.Coordinates, s.Coordinator, s.Quorum = Lease{}, false, "", false
	s.Trouble = "stopped"
	n.state.Store(&s)
	n.notifyChanged()
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, waiting := range n.mu.waiting {
		delete(n.mu.waiting, id)
		waiting <- ErrUnknown
	}
}

// loopCall is a function that the loop runs for another goroutine.
type loopCall struct {
	run          func(*stateMachine)
	betweenSteps bool          // run the function between two steps of the state machine, not inside one
	done         chan struct{} // closed once the function has run and the resulting disk writes and messages are carried out
}

// runInStateMachine runs f on the loop, as part of a step of the state machine. It returns false if the
// loop has ended.
func (n *Node) runInStateMachine(f func(*stateMachine)) bool { return n.runOnLoop(loopCall{run: f}) }

// runBetweenEvents is like runInStateMachine, but runs f between two steps of the state machine, so that f
// may replace the state machine.
func (n *Node) runBetweenEvents(f func(*stateMachine)) bool {
	return n.runOnLoop(loopCall{run: f, betweenSteps: true})
}

// runOnLoop runs a function on the event loop, and waits until the resulting state is published and
// the resulting messages are sent. It returns false if the loop had already ended.
func (n *Node) runOnLoop(e loopCall) bool {
	e.done = make(chan struct{})
	select {
	case n.calls <- e:
	case <-n.stopped:
		return false
	}
	<-e.done
	return true
}

// submitAndWait runs f, which submits a request to the state machine, and waits until the request
// has a result or ctx ends.
func (n *Node) submitAndWait(ctx context.Context, f func(*stateMachine) requestID) error {
	outcome := make(chan error, 1)
	var id requestID
	ok := n.runInStateMachine(func(c *stateMachine) {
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

// Stop releases the write lease, transfers the coordinator role if possible, announces that this
// proxy is leaving, and stops all goroutines. ctx limits the wait for the other members.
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
	n.closeDiskAndGossip(timeout)
}

// Release permanently gives up the write lease and starts to transfer the coordinator role, ahead
// of Stop. The messages have been sent when it returns.
func (n *Node) Release() {
	n.mu.Lock()
	n.mu.released = true
	n.mu.Unlock()
	n.runInStateMachine((*stateMachine).releaseLease)
}

// awaitNewCoordinator waits up to one election timeout until another proxy is the coordinator, and has confirmed the
// synchronous set, for which it may need this proxy's vote. It returns at once if no other voter is present.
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
		unconfirmed := false
		n.runInStateMachine(func(c *stateMachine) { unconfirmed = c.awaitsSyncSetConfirmation() })
		if s.Coordinator != n.options.ID && s.Coordinator != "" && !unconfirmed || s.Trouble == "stopped" {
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

// closeDiskAndGossip closes gossip and the disk.
func (n *Node) closeDiskAndGossip(timeout time.Duration) {
	if n.gossip != nil {
		n.gossip.close(timeout)
	}
	if n.disk != nil {
		if err := n.disk.close(); err != nil {
			n.options.Log.Warn("could not close the election database", "error", err)
		}
	}
	n.oldGossip.Wait()
}

// State returns the latest state without blocking.
func (n *Node) State() *State { return n.state.Load() }

// Changed returns a channel that is closed at the next change of State. Call it before State to
// avoid missing a change. A lease renewal does not count as a change.
func (n *Node) Changed() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.changed
}
