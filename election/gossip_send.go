package election

import (
	"bytes"
	"math/rand/v2"
	"time"
)

const (
	maxDatagram = 1200 // largest message or fragment that is sent over UDP
	maxTCPQueue = 64   // maximum number of messages that wait to be sent to one member over TCP
)

// send sends a message to a member, over the protocol that works. The message may be lost silently.
func (g *gossip) send(to string, body []byte) {
	g.mu.Lock()
	m := g.mu.members[to]
	if m == nil {
		g.mu.Unlock()
		return
	}
	// Raft and leases tolerate duplicates, but a repeated cancel request could hit the next query.
	h, _, _ := decodeMessage(body)
	useUDP, useTCP := m.link.chooseProtocols(g.times, time.Now(), len(body), h.kind != kindForward)
	if useTCP {
		g.queueTCPMessage(m, body)
	}
	node := m.node
	g.mu.Unlock()
	switch {
	case !useUDP:
	case len(body) <= maxDatagram:
		_ = g.list.SendBestEffort(&node, body)
	default:
		// A full receive buffer drops the end of a burst. The random start makes a repetition lose
		// different fragments.
		fragments := splitMessage(body)
		start := rand.IntN(len(fragments))
		for i := range fragments {
			_ = g.list.SendBestEffort(&node, fragments[(start+i)%len(fragments)])
		}
	}
}

// queueTCPMessage queues a message for sending over TCP. The caller must hold mu.
func (g *gossip) queueTCPMessage(m *member, body []byte) {
	if m.tcpQueue == nil {
		m.tcpQueue = make(chan []byte, maxTCPQueue)
		// gossip.close stops this goroutine and waits for it.
		g.wait.Go(func() { g.runTCPSendLoop(m) })
	}
	select {
	case m.tcpQueue <- body:
	default: // the queue is full; Raft resends lost messages
	}
}

func (g *gossip) runTCPSendLoop(m *member) {
	for {
		select {
		case body := <-m.tcpQueue:
			g.sendOverTCP(m, append([][]byte{body}, m.drainTCPQueue()...))
		case <-g.stop:
			return
		}
	}
}

// sendOverTCP sends messages to a member. After a failure it also discards the queued ones, so that
// current messages do not wait for a timeout of each.
func (g *gossip) sendOverTCP(m *member, messages [][]byte) {
	g.mu.Lock()
	node, acceptsBatches := m.node, m.link.inContact(g.times, time.Now())
	g.mu.Unlock()
	if acceptsBatches {
		messages = batchMessages(messages)
	}
	for _, body := range messages {
		if err := g.list.SendReliable(&node, body); err != nil {
			g.log.Debug("message not delivered", "to", node.Name, "error", err)
			m.drainTCPQueue()
			return
		}
	}
}

// drainTCPQueue removes and returns the queued messages. Only the member's sending goroutine may
// call it.
func (m *member) drainTCPQueue() (all [][]byte) {
	for range len(m.tcpQueue) {
		all = append(all, <-m.tcpQueue)
	}
	return all
}

// NotifyMsg implements memberlist.Delegate. It must neither keep b nor block.
func (g *gossip) NotifyMsg(b []byte) {
	switch {
	case len(b) == 0 || len(b) > maxMessage:
	case b[0] == frameBatch:
		for _, message := range splitBatch(b) {
			g.handleFrameOrMessage(message)
		}
	default:
		g.handleFrameOrMessage(b)
	}
}

func (g *gossip) handleFrameOrMessage(b []byte) {
	switch b[0] {
	case frameProbe:
		g.handleProbe(b[1:], time.Now())
	case frameFragment:
		g.mu.Lock()
		message := g.mu.fragments.add(b)
		g.mu.Unlock()
		if message != nil {
			g.receive(message)
		}
	default:
		g.receive(bytes.Clone(b))
	}
}
