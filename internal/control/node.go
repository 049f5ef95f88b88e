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
	// Apply is called with the active operator commands whenever they change. Calls do not overlap,
	// and must not call methods of the Node.
	Apply func(inForce []Entry)
	// Handle returns the response to a peer's request. Calls may overlap.
	Handle func(ctx context.Context, r Request) Response
}

// Node exchanges operator commands, such as a write pause, with the other proxies. Each proxy has
// one Node. It is safe for concurrent use.
type Node struct {
	options Options
	inbox   chan delivery

	mu        sync.Mutex // guards the fields below
	entries   entryMap
	renewedAt map[Key]time.Time    // when each active command that needs renewal was last issued or renewed
	heardAt   map[string]time.Time // when each peer last sent a packet
	calls     map[uint64]chan delivery
	handled   handledRequests
}

type delivery struct {
	from string
	message
}

const (
	// SyncInterval is how often a proxy sends a hash of its operator commands to its peers. It is
	// also the renewal interval of commands that expire.
	SyncInterval = time.Second
	// HoldTimeout is how long an operator command that needs renewal stays active without being
	// renewed.
	HoldTimeout = 10 * time.Second
	// inboxSize limits the number of received packets that wait to be handled. Further packets are
	// dropped.
	inboxSize = 256
)

// ErrUnchanged is returned when a control, such as a write pause, is activated while it is already
// active, or deactivated while it is not.
var ErrUnchanged = errors.New("the control already has this state")

// New returns a Node that knows no operator commands yet. The caller must call Node.Run.
func New(o Options) *Node {
	return &Node{
		options: o, inbox: make(chan delivery, inboxSize), entries: entryMap{}, renewedAt: map[Key]time.Time{},
		heardAt: map[string]time.Time{}, calls: map[uint64]chan delivery{},
	}
}

// Run handles received packets until ctx ends. It also periodically sends the peers a hash of the
// stored commands, so that they can detect differences.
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
			n.expireEntriesAndPeers()
			n.options.Send("", message{Digest: n.hashEntries()}.encode())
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
	if d.Digest != 0 && d.Digest != n.hashEntries() {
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

// HasRecentlyHeardFrom reports whether a peer has recently sent a packet of this protocol. Proxies of
// earlier versions never do.
func (n *Node) HasRecentlyHeardFrom(peer string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, heard := n.heardAt[peer]
	return heard
}

// Entries returns the latest operator command for every control (such as a write pause), including
// controls that are no longer active.
func (n *Node) Entries() []Entry {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries.sortedEntries()
}

// ActiveEntries returns the operator commands that are currently active, oldest first.
func (n *Node) ActiveEntries() []Entry {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries.activeEntries()
}

// IsCurrent reports whether the operator command e still applies: it has neither been replaced nor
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

func (n *Node) hashEntries() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entries.hashEntries()
}

// Merge stores each given operator command that is newer than the stored command with the same key.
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
		if delete(n.renewedAt, e.Key); e.NeedsRenewal() && !e.Lifted {
			n.renewedAt[e.Key] = time.Now()
		}
	}
	if changed {
		n.options.Apply(n.entries.activeEntries())
	}
}

// storeAndBroadcastLocked stores an operator command and sends it to all peers. The caller must hold n.mu.
func (n *Node) storeAndBroadcastLocked(e Entry) Entry {
	n.mergeLocked(e)
	n.options.Send("", message{Entries: []Entry{e}}.encode())
	return e
}

// newEntryLocked returns a new operator command whose version is higher than that of the stored
// command for key. The caller must hold n.mu.
func (n *Node) newEntryLocked(key Key, deactivated bool) Entry {
	return Entry{Key: key, Lifted: deactivated, Version: max(time.Now().UnixMicro(), n.entries[key].Version+1), By: n.options.Self}
}

// Activate activates a control, such as a write pause, and tells all peers. If the boolean argument is
// true, the control expires unless the caller calls Node.Renew every SyncInterval. If the control
// is already active, the result is its existing entry and ErrUnchanged.
func (n *Node) Activate(key Key, needsRenewal bool) (Entry, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	sameKind := 0
	for _, e := range n.entries.activeEntries() {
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
	if needsRenewal {
		e.Renewals = 1
	}
	return n.storeAndBroadcastLocked(e), nil
}

// Deactivate deactivates a control, such as a write pause, and tells all peers. It returns ErrUnchanged
// if the control is not active.
func (n *Node) Deactivate(key Key) (Entry, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if e, known := n.entries[key]; !known || e.Lifted {
		return Entry{}, ErrUnchanged
	}
	return n.storeAndBroadcastLocked(n.newEntryLocked(key, true)), nil
}

// WithdrawCommand undoes the operator command e by deactivating its control, unless a later command has
// replaced e.
func (n *Node) WithdrawCommand(e Entry) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.entries[e.Key].isSameCommand(e) {
		n.storeAndBroadcastLocked(n.newEntryLocked(e.Key, true))
	}
}

// Renew postpones the expiry of the operator command e. It returns false if the command has been
// replaced or has already expired.
func (n *Node) Renew(e Entry) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.isCurrentLocked(e) {
		return false
	}
	e = n.entries[e.Key]
	e.Renewals++
	n.storeAndBroadcastLocked(e)
	return true
}

// expireEntriesAndPeers deactivates the operator commands that were not renewed in time, and forgets peers that
// have sent nothing recently.
func (n *Node) expireEntriesAndPeers() {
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
