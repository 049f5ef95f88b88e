package control

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"
)

// Options connects a Node to the rest of the proxy.
type Options struct {
	Self string // this proxy's ID
	// Send sends a packet to one peer, or to all peers if to is empty. It must not block.
	Send func(to string, packet []byte)
	// Apply is called with the entries in force whenever they change. Calls do not overlap, and
	// must not call the Node.
	Apply func(inForce []Entry)
	// Handle returns the response to a peer's request. Calls may overlap.
	Handle func(ctx context.Context, r Request) Response
}

// Node is one proxy's part in the exchange. It is safe for concurrent use.
type Node struct {
	options Options
	inbox   chan delivery

	mu        sync.Mutex // guards the fields below
	entries   state
	renewedAt map[Key]time.Time    // when each held entry in force last changed
	heardAt   map[string]time.Time // when each peer last sent a packet
	calls     map[uint64]chan delivery
	handled   handledRequests
}

type delivery struct {
	from string
	message
}

const (
	// SyncInterval is how often a Node sends its digest, and how often a held entry must be renewed.
	SyncInterval = time.Second
	// HoldTimeout is how long a held entry stays in force without a renewal.
	HoldTimeout = 10 * time.Second
	// inboxSize limits the received packets that wait for Run. Further packets are dropped.
	inboxSize = 256
)

// ErrUnchanged is returned by Put for a control that is in force, and by Lift for one that is not.
var ErrUnchanged = errors.New("the control already has this state")

// New returns a Node without entries. The caller must call Run.
func New(o Options) *Node {
	return &Node{
		options: o, inbox: make(chan delivery, inboxSize), entries: state{}, renewedAt: map[Key]time.Time{},
		heardAt: map[string]time.Time{}, calls: map[uint64]chan delivery{},
	}
}

// Run handles received packets and sends digests until ctx ends.
func (n *Node) Run(ctx context.Context) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	ticker := time.NewTicker(SyncInterval)
	defer ticker.Stop()
	for {
		select {
		case d := <-n.inbox:
			n.handleMessage(ctx, d, &handlers)
		case <-ticker.C:
			n.expire()
			n.options.Send("", message{Digest: n.digest()}.encode())
		case <-ctx.Done():
			return
		}
	}
}

// Receive queues a packet from a peer, and reports whether it belongs to this package. It does not
// block.
func (n *Node) Receive(from string, packet []byte) bool {
	m, isControl := decode(packet)
	if isControl {
		select {
		case n.inbox <- delivery{from, m}:
		default:
		}
	}
	return isControl
}

func (n *Node) handleMessage(ctx context.Context, d delivery, handlers *sync.WaitGroup) {
	n.mu.Lock()
	n.heardAt[d.from] = time.Now()
	n.mu.Unlock()
	n.Merge(d.Entries)
	if d.Digest != 0 && d.Digest != n.digest() {
		for _, packet := range encodeEntries(n.Entries()) {
			n.options.Send(d.from, packet)
		}
	}
	switch {
	case d.Request != nil:
		n.handleRequest(ctx, d, handlers)
	case d.Response != nil:
		n.handleResponse(d)
	}
}

// IsListening reports whether a peer has recently sent a packet. Earlier versions never do.
func (n *Node) IsListening(peer string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, heard := n.heardAt[peer]
	return heard
}

// Entries returns all entries, including those of lifted controls.
func (n *Node) Entries() []Entry {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries.sorted()
}

// InForce returns the entries of the controls in force, the oldest first.
func (n *Node) InForce() []Entry {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries.inForce()
}

// IsCurrent reports whether the command that made e still applies: it has neither been replaced nor
// expired.
func (n *Node) IsCurrent(e Entry) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.isCurrentLocked(e)
}

func (n *Node) isCurrentLocked(e Entry) bool {
	known := n.entries[e.Key]
	return known.isSameCommand(e) && known.Lifted == e.Lifted
}

func (n *Node) digest() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries.digest()
}

// Merge stores the entries that are newer than the known ones.
func (n *Node) Merge(entries []Entry) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mergeLocked(entries...)
}

func (n *Node) mergeLocked(entries ...Entry) {
	changed := false
	for _, e := range entries {
		if !n.entries.merge(e) {
			continue
		}
		changed = true
		if delete(n.renewedAt, e.Key); e.IsHeld() && !e.Lifted {
			n.renewedAt[e.Key] = time.Now()
		}
	}
	if changed {
		n.options.Apply(n.entries.inForce())
	}
}

// publishLocked stores an entry and sends it to all peers.
func (n *Node) publishLocked(e Entry) Entry {
	n.mergeLocked(e)
	n.options.Send("", message{Entries: []Entry{e}}.encode())
	return e
}

// newEntryLocked returns an entry that replaces the known entry for key.
func (n *Node) newEntryLocked(key Key, lifted bool) Entry {
	return Entry{Key: key, Lifted: lifted, Version: max(time.Now().UnixMicro(), n.entries[key].Version+1), By: n.options.Self}
}

// Put puts a control in force. If held is true, the caller must call Renew every SyncInterval. If
// the control is in force already, Put returns its entry and ErrUnchanged.
func (n *Node) Put(key Key, held bool) (Entry, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	sameKind := 0
	for _, e := range n.entries.inForce() {
		if e.Key == key {
			return e, ErrUnchanged
		}
		if e.Kind == key.Kind {
			sameKind++
		}
	}
	if sameKind >= MaxTargets {
		return Entry{}, fmt.Errorf("at most %d controls of kind %s can be in force", MaxTargets, key.Kind)
	}
	e := n.newEntryLocked(key, false)
	if held {
		e.Renewals = 1
	}
	return n.publishLocked(e), nil
}

// Lift lifts a control. It returns ErrUnchanged if the control is not in force.
func (n *Node) Lift(key Key) (Entry, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if e, known := n.entries[key]; !known || e.Lifted {
		return Entry{}, ErrUnchanged
	}
	return n.publishLocked(n.newEntryLocked(key, true)), nil
}

// Withdraw lifts the control of an entry from Put, unless another command has replaced the entry.
func (n *Node) Withdraw(e Entry) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.entries[e.Key].isSameCommand(e) {
		n.publishLocked(n.newEntryLocked(e.Key, true))
	}
}

// Renew extends a held entry from Put. It returns false if the entry has been replaced or has
// expired.
func (n *Node) Renew(e Entry) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.isCurrentLocked(e) {
		return false
	}
	e = n.entries[e.Key]
	e.Renewals++
	n.publishLocked(e)
	return true
}

// expire lifts the held entries that are no longer renewed, and forgets silent peers.
func (n *Node) expire() {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.heardAt, func(_ string, at time.Time) bool { return time.Since(at) > HoldTimeout })
	for key, at := range n.renewedAt {
		if time.Since(at) > HoldTimeout {
			e := n.entries[key]
			e.Lifted = true
			n.mergeLocked(e)
		}
	}
}
