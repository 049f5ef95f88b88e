package election

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
)

// memberResources are the election's state file and the gossip port. During a take-over, only one
// of the two processes has them open.
type memberResources struct {
	disk   *diskStore
	gossip *gossip
	stored storedState
}

// openDiskAndGossip opens the disk and the gossip port, unless the proxy is standalone. handover is the
// old process's state in a take-over, and nil otherwise.
func (n *Node) openDiskAndGossip(incarnation uint64, handover *handoverState) (s memberResources, err error) {
	o := n.options
	if o.Bind == "" {
		s.stored = storedState{bootstrap: bootstrapState{Number: newRandomID()}, handover: handover}
		return s, nil
	}
	s.disk, s.stored, err = openDiskStore(o.Dir)
	if err != nil {
		return s, err
	}
	if handover != nil { // try the members known to be alive first
		o.Join = append(slices.Clone(handover.Join), o.Join...)
	}
	s.gossip, err = startGossip(o, meta{
		Version: o.Version, Client: o.Client, Cancel: o.Cancel, HTTP: o.HTTP,
		Number: s.stored.bootstrap.Number, Cluster: s.stored.bootstrap.Cluster, Incarnation: incarnation,
	}, n.enqueueMessage, n.onMembersChanged)
	if err != nil {
		s.disk.close()
	}
	return s, err
}

// Leave hands this process's member identity over to a new process on the same host, and returns
// the data for that process's Options.Seat. It first transfers the coordinator role, if another
// proxy can take it before ctx ends, and then closes the gossip port and the disk.
//
// Afterwards this process has no vote, and gets its write lease and the leader record through the
// new process. The host function must deliver its argument to HearGuest in the new process, and
// must not block for long.
func (n *Node) Leave(ctx context.Context, host func([]byte)) ([]byte, error) {
	n.runInStateMachine((*stateMachine).resignLeadership)
	n.awaitNewCoordinator(ctx)
	var handover []byte
	ok := n.runBetweenEvents(func(c *stateMachine) {
		s := handoverState{Cluster: c.self.cluster}
		if c.standalone {
			s.Record = &c.state
		}
		for _, m := range n.State().Members {
			if m.Health == Alive && m.ID != n.options.ID {
				s.Join = append(s.Join, m.Address)
			}
		}
		handover = mustMarshalJSON(s)
		*c = *c.newOldProcessStateMachine()
		n.sendToHost = host
		if n.gossip != nil {
			n.gossip.closeWithoutLeaving()
			n.oldGossip.Go(n.gossip.wait.Wait)
			if err := n.disk.close(); err != nil {
				n.options.Log.Warn("could not close the election database", "error", err)
			}
			n.gossip, n.disk = nil, nil
		}
	})
	if !ok {
		return nil, ErrStopped
	}
	return handover, nil
}

// Return cancels a take-over: this process becomes the cluster member again. The handover argument
// is the data that Node.Leave returned. The method retries until no other process holds the state
// file and the gossip port, or until ctx ends.
func (n *Node) Return(ctx context.Context, handover []byte) error {
	old, err := decodeHandover(handover)
	if err != nil {
		return err
	}
	incarnation := uint64(0)
	if !n.runInStateMachine(func(c *stateMachine) { incarnation = c.self.incarnation }) {
		return ErrStopped
	}
	s, err := n.openDiskAndGossip(incarnation, old)
	for ; err != nil; s, err = n.openDiskAndGossip(incarnation, old) {
		select {
		case <-ctx.Done():
			return err
		case <-time.After(n.options.Heartbeat):
		}
	}
	if !n.runBetweenEvents(func(c *stateMachine) {
		*c = *c.newResumedStateMachine(n.options.settings(), s.stored)
		n.gossip, n.disk, n.sendToHost = s.gossip, s.disk, nil
		n.membersChanged.Store(true)
		n.wakeEventLoop()
	}) {
		if s.gossip != nil {
			s.gossip.close(0)
			s.disk.close()
		}
		return ErrStopped
	}
	return nil
}

// Hear passes a message from the new process of a take-over to the election in this process, the
// old one. It does not block.
func (n *Node) Hear(b []byte) { n.enqueueMessage(b) }

// HearGuest delivers a message that the old process of a take-over has sent to this process. It
// does not block.
func (n *Node) HearGuest(b []byte) {
	m, err := decodeOutgoingMessage(b)
	if err != nil {
		return
	}
	select {
	case n.fromGuest <- m:
	default: // the queue is full; the old process will retry
	}
}

func decodeHandover(b []byte) (*handoverState, error) {
	if b == nil {
		return nil, nil
	}
	s := new(handoverState)
	if err := json.Unmarshal(b, s); err != nil {
		return nil, fmt.Errorf("could not decode the election state from the old process: %w", err)
	}
	if s.Cluster == 0 && s.Record != nil {
		return nil, errors.New("the election state from the old process has no cluster number")
	}
	return s, nil
}
