package election

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
)

// taken is what belongs to a seat while this process has it.
type taken struct {
	disk   *disk
	gossip *gossip
	kept   kept
}

// takeSeat opens the disk and the port. left is what the process before this one has left; nil: there
// was none.
func (n *Node) takeSeat(incarnation uint64, left *seat) (s taken, err error) {
	o := n.options
	if o.Bind == "" {
		s.kept = kept{founding: founding{Number: randomNumber()}, seat: left}
		return s, nil
	}
	if s.disk, s.kept, err = openDisk(o.Dir); err != nil {
		return s, err
	}
	if left != nil { // who is surely there answers at once
		o.Join = append(slices.Clone(left.Join), o.Join...)
	}
	s.gossip, err = startGossip(o, meta{
		Version: o.Version, Client: o.Client, Cancel: o.Cancel, HTTP: o.HTTP,
		Number: s.kept.founding.Number, Cluster: s.kept.founding.Cluster, Incarnation: incarnation,
	}, n.deliver, n.meet)
	if err != nil {
		s.disk.close()
	}
	return s, err
}

// Leave gives this process's seat up for another one on this host, which begins with what is returned
// (Options.Seat): first the office of the coordinator, if it can be had by another proxy before ctx
// ends, then all else. This process has no say in anything any more and is the guest of the other one:
// it has its write lease and knows of decrees by way of that. host takes what it says, for
// HearGuest there; it must not block for long.
func (n *Node) Leave(ctx context.Context, host func([]byte)) ([]byte, error) {
	n.call((*core).resign)
	n.handOver(ctx)
	var left []byte
	ok := n.move(func(c *core) {
		s := seat{Cluster: c.self.cluster}
		if c.alone {
			s.Record = &c.record
		}
		for _, m := range n.State().Members {
			if m.Health == Alive && m.ID != n.options.ID {
				s.Join = append(s.Join, m.Address)
			}
		}
		left = marshalJSON(s)
		*c = *c.visit()
		n.host = host
		if n.gossip != nil {
			n.gossip.vanish()
			n.remains.Go(n.gossip.wait.Wait)
			if err := n.disk.close(); err != nil {
				n.options.Log.Warn("closing the record of elections", "error", err)
			}
			n.gossip, n.disk = nil, nil
		}
	})
	if !ok {
		return nil, ErrStopped
	}
	return left, nil
}

// Return takes the seat again that Leave gave up, as soon as no other process has it, if that happens
// before ctx ends.
func (n *Node) Return(ctx context.Context, left []byte) error {
	old, err := decodeSeat(left)
	if err != nil {
		return err
	}
	incarnation := uint64(0)
	if !n.call(func(c *core) { incarnation = c.self.incarnation }) {
		return ErrStopped
	}
	s, err := n.takeSeat(incarnation, old)
	for ; err != nil; s, err = n.takeSeat(incarnation, old) {
		select {
		case <-ctx.Done():
			return err
		case <-time.After(n.options.Heartbeat):
		}
	}
	if !n.move(func(c *core) {
		*c = *c.comeHome(n.options.settings(), s.kept)
		n.gossip, n.disk, n.host = s.gossip, s.disk, nil
		n.met.Store(true)
		n.poke()
	}) {
		if s.gossip != nil {
			s.gossip.close(0)
			s.disk.close()
		}
		return ErrStopped
	}
	return nil
}

// Hear takes what the host of this process has for it (Options.Guest there). It does not wait.
func (n *Node) Hear(b []byte) { n.deliver(b) }

// HearGuest takes what the guest of this process says. It does not wait.
func (n *Node) HearGuest(b []byte) {
	m, err := decodeOutgoing(b)
	if err != nil {
		return
	}
	select {
	case n.guest <- m:
	default: // it asks again
	}
}

func decodeSeat(b []byte) (*seat, error) {
	if b == nil {
		return nil, nil
	}
	s := new(seat)
	if err := json.Unmarshal(b, s); err != nil {
		return nil, fmt.Errorf("what the process before this one has left is not understood: %w", err)
	}
	if s.Cluster == 0 && s.Record != nil {
		return nil, errors.New("the process before this one has left a record of no cluster")
	}
	return s, nil
}
