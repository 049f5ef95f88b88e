package proxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/control"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// oldProcessConn is the new process's connection to the old process of a take-over. Without a
// take-over the pointer is nil, and the methods that are called in that case accept a nil receiver.
type oldProcessConn struct {
	link             *handover.Link
	sockets          map[string]*os.File   // inherited listening sockets that are not in use yet, by name
	hasLeader        bool                  // the old process knows a leader
	canWrite         bool                  // the old process accepts writes
	hasElectionState bool                  // the old process has election state to hand over
	disabled         []string              // databases that accept no new clients
	paused           []string              // databases that are paused by name
	controls         []control.Entry       // the operator restrictions that are in force in the old process
	electionState    chan []byte           // receives the handed-over election state
	outbox           chan handover.Message // messages waiting to be sent to the old process
	done             chan struct{}         // closed when the link to the old process has ended
	commands         pendingCommands
	loops            sync.WaitGroup // the goroutines that use the connection to the old process; shutdown waits for them
	tookOver         atomic.Bool    // this process has told the old process that it now serves clients
}

// outboxSize limits the cancel requests and election messages that are queued for the old process.
// Further messages are dropped, as they can be between proxies.
const outboxSize = 64

// dialOldProcess connects to the process that listens at path and requests its listening sockets.
// It returns nil if no process listens there.
func dialOldProcess(path string, identity handover.Identity) (*oldProcessConn, error) {
	link, err := handover.Dial(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b := &oldProcessConn{
		link: link, sockets: make(map[string]*os.File), electionState: make(chan []byte, 1), outbox: make(chan handover.Message, outboxSize),
		done: make(chan struct{}),
	}
	if err := b.requestSocketsAndState(identity); err != nil {
		b.closeUnusedSockets()
		_ = link.Close()
		return nil, err
	}
	return b, nil
}

func (b *oldProcessConn) requestSocketsAndState(identity handover.Identity) error {
	text, _ := json.Marshal(handover.Request{Version: handover.ProtocolVersion, Identity: identity, KeepsControls: true}) // cannot fail for this type
	if err := b.link.Send(handover.Message{Kind: handover.KindRequest, Body: text}); err != nil {
		return err
	}
	m, err := b.link.Receive()
	if errors.Is(err, io.EOF) {
		err = errors.New("the running proxy closed the connection; see its log for the reason")
	}
	if err != nil {
		return err
	}
	var o handover.Offer
	if err := json.Unmarshal(m.Body, &o); err != nil || m.Kind != handover.KindOffer || o.Version != handover.ProtocolVersion || len(m.Files) != len(o.Sockets) {
		m.CloseFiles()
		return fmt.Errorf("the running proxy uses take-over protocol version %d, but the new process uses version %d", o.Version, handover.ProtocolVersion)
	}
	for i, fd := range m.Files {
		b.sockets[o.Sockets[i]] = os.NewFile(uintptr(fd), o.Sockets[i])
	}
	b.hasLeader, b.canWrite, b.hasElectionState, b.disabled = o.HasLeader, o.CanWrite, o.HasElectionState, o.Disabled
	if o.Refusal != "" {
		return errors.New(o.Refusal)
	}
	if b.paused = o.Paused; o.Controls != nil {
		return json.Unmarshal(o.Controls, &b.controls)
	}
	return nil
}

// takeInheritedListener returns the inherited listening socket with this name, or nil if there is none. The
// caller owns the listener.
func (b *oldProcessConn) takeInheritedListener(name string) (net.Listener, error) {
	if b == nil || b.sockets[name] == nil {
		return nil, nil
	}
	f := b.sockets[name]
	delete(b.sockets, name)
	defer f.Close()
	return net.FileListener(f)
}

// closeUnusedSockets closes the inherited listening sockets that this process has not put to use.
func (b *oldProcessConn) closeUnusedSockets() {
	if b != nil {
		for _, f := range b.sockets {
			_ = f.Close()
		}
		clear(b.sockets)
	}
}

// takeOverLeaderTimeout is how long the new process may take to find the leader that the old
// process knows.
const takeOverLeaderTimeout = 30 * time.Second

// waitUntilLeaderKnown waits until this process knows a leader, if the old process knows one. Otherwise
// clients that the old process can serve would have to wait in this process.
func (b *oldProcessConn) waitUntilLeaderKnown(board *topology.Board) error {
	if !b.hasLeader {
		return nil
	}
	for end := time.Now().Add(takeOverLeaderTimeout); board.View().Leader == topology.NoLeader; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			return errors.New("take-over failed: the running proxy has a leader, but the new process cannot find one\n" + board.View().Text())
		}
	}
	return nil
}

// waitUntilVisibleToOtherProxies waits until the other proxies have had time to learn that this process exists,
// which they do by seeing its monitoring connection on the leader. Until then this process would
// have to delay its response to every commit, whereas the old process serves clients without delay.
func waitUntilVisibleToOtherProxies(board *topology.Board) {
	for end := time.Now().Add(2 * topology.Lease); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if v := board.View(); v.Leader == topology.NoLeader || v.Announced(topology.Now()) {
			return
		}
	}
}

// takeOverFromOldProcess starts this process's services in place of the old process, and tells the old
// process to hand over its clients. The clients arrive in the background.
func (p *Proxy) takeOverFromOldProcess(c config.Config) error {
	b := p.predecessor
	if err := b.waitUntilLeaderKnown(p.board); err != nil {
		return err
	}
	waitUntilVisibleToOtherProxies(p.board)
	b.loops.Go(func() { p.receiveFromOldProcess(b) })
	b.loops.Go(b.sendLoop)
	httpListener, err := p.listenHTTP(c)
	if err != nil {
		return err
	}
	if err := p.takeOverElection(c, httpListener); err != nil {
		if httpListener != nil {
			_ = httpListener.Close()
		}
		return fmt.Errorf("take-over failed: %w", err)
	}
	for _, database := range b.disabled {
		p.server.Disable(database, true)
	}
	for _, database := range b.paused {
		p.server.BeginPause(database)
	}
	p.startDDLNotices()
	p.stage.Store(stageServing) // the old process accepts clients until this process does
	p.serveHTTP(c, httpListener)
	if err := p.serveClients(c); err != nil {
		return err
	}
	b.closeUnusedSockets()
	if err := b.link.Send(handover.Message{Kind: handover.KindServing}); err != nil {
		return fmt.Errorf("take-over failed: %w", err)
	}
	b.tookOver.Store(true)
	p.controls.toOld.Store(p.startControlPacketSender(b.link, b.done))
	p.setKeepSocketFilesOnClose(false) // the socket files now belong to this process
	return nil
}

// takeOverElection starts the election, failover handling and the periodic DNS lookups during a
// take-over. If the old process has election state, this process continues with that state and
// waits until it has a write lease.
func (p *Proxy) takeOverElection(c config.Config, httpListener net.Listener) error {
	electionState, err := p.predecessor.requestElectionState()
	if err != nil {
		return err
	}
	if err := p.startElection(c, httpListener, electionState); err != nil {
		return err
	}
	p.startFailover(c)
	p.restartDNSRefresh()
	if electionState == nil {
		return nil
	}
	return p.waitForWriteLease(c.Cluster.Lease)
}

// receiveFromOldProcess handles messages from the old process until the connection ends. It
// restores client sessions concurrently, because on a busy machine each restore has to wait for an
// event loop.
func (p *Proxy) receiveFromOldProcess(b *oldProcessConn) {
	defer close(b.done)
	arrivals := p.server.Inherit()
	defer arrivals.Done()
	var taken atomic.Int64
	var wg sync.WaitGroup // one goroutine per client in transfer
	for {
		m, err := b.link.Receive()
		if err != nil {
			wg.Wait()
			p.log.Info("take-over finished; the old process has no clients left", "taken", taken.Load())
			return
		}
		switch {
		case m.Kind == handover.KindElectionState:
			b.electionState <- m.Body // does not block: the channel is buffered, and only one such message is sent
		case m.Kind == handover.KindElection:
			p.lease.handleElectionMessageFromOldProcess(m.Body)
		case m.Kind == handover.KindControl:
			p.controls.node.Receive(oldProcess, m.Body)
		case m.Kind == handover.KindCommandDone:
			b.commands.complete(string(m.Body), nil)
		case m.Kind == handover.KindDDLNotice:
			if p.server.ReceiveDefinitionChange(m.Body) {
				p.sendDDLNoticeToNewProcessOrPeers(m.Body)
			}
		case m.Kind == handover.KindClientCounts:
			var counts session.ClientCounts
			if json.Unmarshal(m.Body, &counts) == nil {
				arrivals.SetRemainingClients(counts)
			}
		}
		if m.Kind != handover.KindClient || len(m.Files) != 1 || len(m.Body) < 8 {
			m.CloseFiles()
			continue
		}
		wg.Go(func() {
			if p.ctx.Err() != nil {
				m.CloseFiles()
				b.refuseTransferredClient(m, "the new process is stopping")
			} else if b.restoreTransferredClient(arrivals, m) {
				taken.Add(1)
			}
		})
	}
}

// restoreTransferredClient restores one client's session in this process, and tells the old process whether
// that succeeded.
func (b *oldProcessConn) restoreTransferredClient(arrivals *session.Arrivals, m handover.Message) (taken bool) {
	number, state := m.Body[:8], m.Body[8:]
	begin, err := arrivals.Take(m.Files[0], state)
	if err != nil {
		b.refuseTransferredClient(m, err.Error())
		return false
	}
	// Start the session in this process only if the acceptance was sent successfully. The old
	// process is then certain to read it, even if this process dies.
	begin(b.link.Send(handover.Message{Kind: handover.KindClientAccepted, Body: number}) == nil)
	return true
}

// refuseTransferredClient tells the old process to keep the client that it offered in m.
func (b *oldProcessConn) refuseTransferredClient(m handover.Message, why string) {
	_ = b.link.Send(handover.Message{Kind: handover.KindClientRefused, Body: append(m.Body[:8:8], why...)})
}

// beginShutdown tells the old process to shut down too. The returned function waits until that
// process has no clients left or the grace period has elapsed, and then closes the connection to
// it. Until then this process keeps relaying the old process's write lease, so its clients can
// finish their writes.
func (b *oldProcessConn) beginShutdown(grace time.Duration) (finish func()) {
	if b == nil {
		return func() {}
	}
	timer := time.AfterFunc(grace, func() { _ = b.link.Close() }) // closing also unblocks a send to an old process that hangs
	if b.tookOver.Load() {
		b.sendCommand(commandShutdown)
	}
	return func() {
		b.loops.Wait()
		timer.Stop()
		_ = b.link.Close()
	}
}

// sendLoop sends the queued messages to the old process until the connection ends.
func (b *oldProcessConn) sendLoop() {
	for {
		select {
		case m := <-b.outbox:
			_ = b.link.Send(m) // delivery is best effort
		case <-b.done:
			return
		}
	}
}

// forwardCancelOrDDLNotice queues a packet for the old process without blocking. The packet is a cancel
// request that matches no session in this process, or a notice that a client ran DDL.
func (b *oldProcessConn) forwardCancelOrDDLNotice(packet []byte) {
	b.enqueueMessage(handover.KindCancel, packet)
}

// enqueueMessage queues a message for the old process. It drops the message if the queue is full or the
// old process is gone.
func (b *oldProcessConn) enqueueMessage(kind byte, body []byte) {
	if !b.isServing() {
		return
	}
	select {
	case b.outbox <- handover.Message{Kind: kind, Body: body}:
	default:
	}
}

// isServing reports whether the old process is still connected and so may still have clients.
func (b *oldProcessConn) isServing() bool {
	if b == nil {
		return false
	}
	select {
	case <-b.done:
		return false
	default:
		return true
	}
}
