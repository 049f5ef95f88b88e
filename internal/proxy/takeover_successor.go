package proxy

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/topology"
)

// newProcessConn is the old process's connection to the new process of a take-over. It is safe for
// concurrent use.
type newProcessConn struct {
	p    *Proxy
	link *handover.Link
	done chan struct{} // closed when the connection to the new process has ended

	shutdown         chan struct{}         // capacity 1; signals that the new process is stopping
	reconfigurations chan string           // forwarded RELOAD and SET commands that have not run yet
	outbox           chan handover.Message // messages waiting to be sent to the new process

	mu      sync.Mutex
	lastID  uint64               // ID of the client that was sent last; guarded by mu
	pending map[uint64]chan bool // result channels of the clients in transfer, by ID; guarded by mu
}

// listenForTakeOver waits in the background for a new process to take over, until the proxy
// closes. It also starts a new process for each signal on the upgrades channel. The returned
// channel is closed when a take-over is complete and this process has no clients left.
func (p *Proxy) listenForTakeOver(c config.Config, upgrades <-chan os.Signal) <-chan struct{} {
	replaced := make(chan struct{})
	address := c.Listen
	if _, port, _ := net.SplitHostPort(address); port == "0" { // use the port that the kernel chose
		address = p.clientListener.Addr().String()
	}
	path := handover.SocketPath(address)
	socket, err := handover.Listen(path)
	p.background.Go(func() {
		for {
			select {
			case <-upgrades:
				if why := p.reasonTakeOverBlocked(true); why != "" {
					p.log.Error("not starting a new process; this process continues", "why", why)
					continue
				}
				p.startNewProcess(path)
			case <-p.ctx.Done():
				return
			}
		}
	})
	if err != nil {
		p.log.Warn("could not open the take-over socket; take-over is not possible", "error", err)
		return replaced
	}
	stop := context.AfterFunc(p.ctx, func() { _ = socket.Close() })
	p.background.Go(func() {
		if link := p.acceptNewProcess(socket); link != nil {
			if stop() {
				socket.CloseKeepingFile()
			}
			p.handOverClients(link)
			close(replaced)
		}
	})
	return replaced
}

// acceptRetryDelay is the pause after a failed take-over before the next connection is accepted.
const acceptRetryDelay = 100 * time.Millisecond

// acceptNewProcess waits until a new process has connected and begun to serve. It returns nil if
// this process closes first.
func (p *Proxy) acceptNewProcess(socket *handover.Listener) *handover.Link {
	for {
		link, err := socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err == nil {
			stop := context.AfterFunc(p.ctx, func() { _ = link.Close() })
			var electionState []byte
			electionState, err = p.negotiateTakeOver(link)
			// after a successful take-over, the connection to the new process must stay open while
			// this process shuts down
			stop()
			if err == nil {
				return link
			}
			_ = link.Close()
			p.resumeElection(electionState)
		}
		p.log.Warn("take-over failed; this process continues", "error", err)
		time.Sleep(acceptRetryDelay) // avoid a busy loop when file descriptors run out
	}
}

// reasonTakeOverBlocked returns why no take-over is possible now, or "" if one is possible. keepsControls
// says whether the new process continues a write pause and the pauses of single databases.
func (p *Proxy) reasonTakeOverBlocked(keepsControls bool) string {
	if p.successor.Load() != nil {
		return "a new process has already taken over from this one"
	}
	if p.controls.heldPauses.Load() > 0 {
		return "the running proxy holds a pause for lsnproxy pause --writes; try again when that command has ended"
	}
	for _, c := range p.listOperatorRestrictions() {
		pausesAll := c.Kind == admin.ControlSuspend || c.Kind == admin.ControlPause && c.Target == ""
		if pausesAll || !keepsControls && (c.Kind == admin.ControlPause || c.Kind == admin.ControlPauseWrites) {
			return "the running proxy is paused, and the new process could not resume its waiting clients; run " + c.Undo() + " first"
		}
	}
	return ""
}

// reasonToRefuseTakeOver returns why the new process that sent r cannot take over, or "" if it can.
func (p *Proxy) reasonToRefuseTakeOver(r handover.Request) string {
	own := proxyIdentity(&p.currentConfig().Config)
	if key := own.FirstDifferingKey(r.Identity); key != "" && !canOldAndNewProcessShareIdentity(own) {
		return "the new process has a different " + key + " than the running proxy and cannot replace it; stop the running proxy, then start the new one"
	}
	return p.reasonTakeOverBlocked(r.KeepsControls)
}

// negotiateTakeOver sends the listening sockets to the new process and returns when that process
// serves. On an error it also returns the election state that was already handed over, so that the
// caller can resume with it.
func (p *Proxy) negotiateTakeOver(link *handover.Link) (electionState []byte, err error) {
	link.SetReadTimeout(2 * takeOverLeaderTimeout)
	defer link.SetReadTimeout(0)
	var r handover.Request
	m, err := link.Receive()
	if err == nil {
		m.CloseFiles()
		err = json.Unmarshal(m.Body, &r)
	}
	if err != nil {
		return nil, err
	}
	o := handover.Offer{
		Version: handover.ProtocolVersion, HasLeader: p.board.View().Leader != topology.NoLeader, CanWrite: p.checkWritable() == nil,
		HasElectionState: !canOldAndNewProcessShareIdentity(proxyIdentity(&p.currentConfig().Config)), Disabled: p.server.AllDisabled(),
	}
	paused, _, _ := p.server.Restrictions()
	o.Paused = slices.Sorted(maps.Keys(paused))
	o.Controls, _ = json.Marshal(p.controls.node.Entries()) // cannot fail for this type
	var files []int
	switch {
	case m.Kind != handover.KindRequest || r.Version != handover.ProtocolVersion:
		o.Refusal = fmt.Sprintf("the running proxy uses take-over protocol version %d, but the new process uses version %d", handover.ProtocolVersion, r.Version)
	default:
		o.Refusal = p.reasonToRefuseTakeOver(r)
		if o.Refusal == "" {
			o.Sockets, files, err = p.dupListeners()
		}
	}
	if err == nil {
		text, _ := json.Marshal(o) // cannot fail for this type
		err = link.Send(handover.Message{Kind: handover.KindOffer, Body: text, Files: files})
	}
	for _, fd := range files {
		_ = syscall.Close(fd)
	}
	if err == nil && o.Refusal != "" {
		err = errors.New(o.Refusal)
	}
	for err == nil {
		if m, err = link.Receive(); err != nil {
			break
		}
		switch {
		case m.Kind == handover.KindServing:
			return nil, nil
		case m.Kind == handover.KindElectionStateRequest && o.HasElectionState && electionState == nil:
			electionState, err = p.handOverElection(link)
		case m.Kind == handover.KindElection && electionState != nil:
			p.election.Hear(m.Body)
		case m.Kind == handover.KindCancel: // other proxies already send their packets to the new process
			p.handleCancelOrDDLNotice(m.Body)
		default:
			m.CloseFiles()
			err = fmt.Errorf("unexpected message %q from the new process before it began to serve", m.Kind)
		}
	}
	return electionState, err
}

// handOverClients transfers the clients to the new process. Clients that cannot be transferred are
// served here for up to take_over.keep_clients, and are then disconnected as in a shutdown.
func (p *Proxy) handOverClients(link *handover.Link) {
	s := &newProcessConn{
		p: p, link: link, done: make(chan struct{}), pending: make(map[uint64]chan bool),
		shutdown: make(chan struct{}, 1), reconfigurations: make(chan string, outboxSize), outbox: make(chan handover.Message, outboxSize),
	}
	notifySystemd(p.log, fmt.Sprintf("MAINPID=%d", link.PeerPID))
	_ = os.Unsetenv("NOTIFY_SOCKET") // only the main process may notify systemd
	p.timelineFile.handedOver.Store(true)
	p.reload.mu.Lock()
	p.successor.Store(s)
	p.configurePool()
	p.reload.mu.Unlock()
	s.reconfigurations <- commandReload // the new process may have started with other credentials or servers
	// Refuse PAUSE from now on. It would pause only the few remaining clients, and the operator
	// would believe that all are paused.
	p.stage.Store(stageStopping)
	p.controls.toNew.Store(p.startControlPacketSender(link, s.done))
	p.background.Go(s.receiveLoop) // runs until the link is closed
	p.setKeepSocketFilesOnClose(true)
	clients := p.server.Clients()
	p.server.HandOver(s.transferClient)
	p.startDDLNotices()
	p.background.Go(s.sendLoop)
	p.background.Go(s.reportClientCountsLoop)
	p.background.Go(s.reconfigureLoop)
	// Log only after the server has stopped accepting clients, so that a client that connects after
	// this log line is sure to reach the new process.
	p.log.Info("new process is serving; handing over clients", "clients", clients, "process", link.PeerPID)
	if p.http != nil {
		p.http.Close()
	}
	if why := s.serveRemainingClients(); why != "" {
		p.log.Info("closing clients that cannot be handed over", "clients", p.server.Clients(), "why", why)
	}
	grace := p.currentConfig().ShutdownGrace
	awaitPredecessor := p.predecessor.beginShutdown(grace)
	p.server.Close(grace)
	awaitPredecessor()
	if p.election != nil {
		// Release sends a message through the new process, so it must be called before the
		// connection to that process is closed
		p.election.Release()
	}
	_ = link.Close()
}

// clientTransferTimeout is how long the new process may take to accept or refuse a client.
const clientTransferTimeout = 30 * time.Second

// transferClient sends a client's socket and session state to the new process, and reports whether
// that process accepted the client.
func (s *newProcessConn) transferClient(socket int, state []byte) bool {
	result := make(chan bool, 1)
	s.mu.Lock()
	s.lastID++
	n := s.lastID
	s.pending[n] = result
	s.mu.Unlock()
	m := handover.Message{Kind: handover.KindClient, Body: append(binary.BigEndian.AppendUint64(nil, n), state...), Files: []int{socket}}
	if s.link.Send(m) != nil {
		return false
	}
	select {
	case taken := <-result:
		return taken
	case <-time.After(clientTransferTimeout):
		s.link.CloseRead() // responses that the new process has already sent are still read; its later sends fail
		<-s.done
	case <-s.done:
	}
	select {
	case taken := <-result: // the response arrived just before the link ended
		return taken
	default:
		return false
	}
}

// receiveLoop handles messages from the new process until the link ends.
func (s *newProcessConn) receiveLoop() {
	defer close(s.done)
	for {
		m, err := s.link.Receive()
		m.CloseFiles()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			s.p.log.Error("lost the connection to the new process", "error", err, "clients", s.p.server.Clients())
			return
		case m.Kind == handover.KindElection:
			s.p.lease.handleElectionMessageFromNewProcess(m.Body)
		case m.Kind == handover.KindControl:
			s.p.controls.node.Receive(newProcess, m.Body)
		case m.Kind == handover.KindCommand:
			s.runForwardedCommand(string(m.Body))
		case m.Kind == handover.KindCancel:
			s.p.handleCancelOrDDLNotice(m.Body)
		case (m.Kind == handover.KindClientAccepted || m.Kind == handover.KindClientRefused) && len(m.Body) >= 8:
			s.completeClientTransfer(binary.BigEndian.Uint64(m.Body), m.Kind == handover.KindClientAccepted)
			if m.Kind == handover.KindClientRefused {
				s.p.log.Info("new process refused a client; the client stays in this process", "why", string(m.Body[8:]))
			}
		}
	}
}

// sendLoop sends the queued messages to the new process until the connection ends.
func (s *newProcessConn) sendLoop() {
	for {
		select {
		case m := <-s.outbox:
			_ = s.link.Send(m) // delivery is best effort
		case <-s.done:
			return
		}
	}
}

func (s *newProcessConn) completeClientTransfer(clientID uint64, accepted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if result := s.pending[clientID]; result != nil {
		result <- accepted // buffered, so this does not block
		delete(s.pending, clientID)
	}
}
