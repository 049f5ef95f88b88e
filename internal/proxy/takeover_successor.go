package proxy

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/topology"
)

// successor is the process that takes this one's place.
type successor struct {
	p    *Proxy
	link *handover.Link
	done chan struct{} // closed when nothing comes from it any more

	mu      sync.Mutex
	lastID  uint64               // number of a client that was offered to it
	pending map[uint64]chan bool // of those that are on their way
}

// listenForSuccessor lets another process take this one's place, until close. The channel is closed
// when nobody is served here any more. For each upgrade such a process is started.
func (p *Proxy) listenForSuccessor(c config.Config, upgrades <-chan os.Signal) <-chan struct{} {
	replaced := make(chan struct{})
	address := c.Listen
	if _, port, _ := net.SplitHostPort(address); port == "0" { // any was to do
		address = p.clientListener.Addr().String()
	}
	path := handover.SocketPath(address)
	socket, err := handover.Listen(path)
	p.background.Go(func() {
		for {
			select {
			case <-upgrades:
				if why := p.takeOverBlocker(); why != "" {
					p.log.Error("no new process is started: this one goes on", "why", why)
					continue
				}
				p.startNewProcess(path)
			case <-p.ctx.Done():
				return
			}
		}
	})
	if err != nil {
		p.log.Warn("no other process can take over from this one", "error", err)
		return replaced
	}
	stop := context.AfterFunc(p.ctx, func() { _ = socket.Close() })
	p.background.Go(func() {
		if link := p.acceptSuccessor(socket); link != nil {
			if stop() {
				socket.CloseKeepingFile()
			}
			p.handOverClients(link, c.ShutdownGrace)
			close(replaced)
		}
	})
	return replaced
}

// acceptRetryDelay is how long a proxy does not listen to successors after an error.
const acceptRetryDelay = 100 * time.Millisecond

// acceptSuccessor waits for a process that serves in this one's place; nil: this one ends before.
func (p *Proxy) acceptSuccessor(socket *handover.Listener) *handover.Link {
	for {
		link, err := socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err == nil {
			stop := context.AfterFunc(p.ctx, func() { _ = link.Close() })
			var electionState []byte
			if electionState, err = p.negotiateTakeOver(link); err == nil {
				return link
			}
			stop()
			_ = link.Close()
			p.resumeElection(electionState)
		}
		p.log.Warn("another process was to take over and does not: this one goes on", "error", err)
		time.Sleep(acceptRetryDelay) // there may be no descriptors left
	}
}

// takeOverBlocker says why no other process can take this one's place; "": one can.
func (p *Proxy) takeOverBlocker() string {
	if p.server.Barred() {
		return "clients wait in the running proxy for a pause to end, and would not hear of that there: RESUME first"
	}
	return ""
}

// takeOverRefusal is takeOverBlocker for a process that would have another seat.
func (p *Proxy) takeOverRefusal(next handover.Identity) string {
	own := identityOf(&p.currentConfig().Config)
	if key := own.FirstDifference(next); key != "" && !isShareable(own) {
		return "the new process has another " + key + " than the running proxy, and so cannot take its place among the others: end that one, then start the new one"
	}
	return p.takeOverBlocker()
}

// negotiateTakeOver gives a process the listening sockets, and returns when it serves; or else what was left to it
// of a seat.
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
		HasElectionState: !isShareable(identityOf(&p.currentConfig().Config)), Disabled: p.server.AllDisabled(),
	}
	var files []int
	switch {
	case m.Kind != handover.KindRequest || r.Version != handover.ProtocolVersion:
		o.Refusal = fmt.Sprintf("the running proxy speaks version %d of the hand-over, and this one %d", handover.ProtocolVersion, r.Version)
	default:
		if o.Refusal = p.takeOverRefusal(r.Identity); o.Refusal == "" {
			o.Sockets, files, err = p.dupListeners()
		}
	}
	if err == nil {
		text, _ := json.Marshal(o) // never fails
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
		case m.Kind == handover.KindCancel: // other proxies send them there already
			p.server.Cancel(m.Body)
		default:
			m.CloseFiles()
			err = fmt.Errorf("it says %q before it serves", m.Kind)
		}
	}
	return electionState, err
}

// handOverClients gives the clients to the process that serves now. Those who cannot go there are served
// here for half of the grace, and are let go in the other half.
func (p *Proxy) handOverClients(link *handover.Link, grace time.Duration) {
	s := &successor{p: p, link: link, done: make(chan struct{}), pending: make(map[uint64]chan bool)}
	notifySystemd(p.log, fmt.Sprintf("MAINPID=%d", link.PeerPID))
	p.timelineFile.handedOver.Store(true)
	p.stage.Store(stageStopping)   // so that nobody pauses the few who are left here, and takes them for all
	p.background.Go(s.receiveLoop) // until the link is closed
	p.keepSocketFiles(true)
	clients := p.server.Clients()
	p.server.HandOver(s.transferClient)
	// Only now: who connects behind this line reaches the other one.
	p.log.Info("another process serves: clients go over to it", "clients", clients, "process", link.PeerPID)
	if p.http != nil {
		p.http.Close()
	}
	for end := time.Now().Add(grace / 2); p.server.Clients() > 0 || p.predecessor.isServing(); time.Sleep(5 * time.Millisecond) {
		if p.server.Barred() { // who waits in a pause can do nothing about it
			end = time.Now().Add(grace / 2)
		}
		if time.Now().After(end) || p.ctx.Err() != nil {
			p.log.Info("who cannot go over to the new process is let go", "clients", p.server.Clients())
			break
		}
	}
	p.server.Close(grace / 2)
	if p.election != nil {
		p.election.Release() // which goes by way of the link
	}
	_ = link.Close()
}

// clientTransferTimeout is how long the new process may take with a client.
const clientTransferTimeout = 30 * time.Second

// transferClient is a session.Successor.
func (s *successor) transferClient(socket int, state []byte) bool {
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
		s.link.CloseRead() // what it has said by now counts, and nothing else
		<-s.done
	case <-s.done:
	}
	select {
	case taken := <-result: // its last word
		return taken
	default:
		return false
	}
}

// receiveLoop takes the new process's answers until it ends.
func (s *successor) receiveLoop() {
	defer close(s.done)
	for {
		m, err := s.link.Receive()
		m.CloseFiles()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			s.p.log.Error("nothing comes from the process that serves new clients any more", "error", err, "clients", s.p.server.Clients())
			return
		case m.Kind == handover.KindElection:
			s.p.lease.receiveFromSuccessor(m.Body)
		case m.Kind == handover.KindCommand:
			s.runCommand(string(m.Body))
		case m.Kind == handover.KindCancel:
			if !s.p.server.Cancel(m.Body) {
				s.p.predecessor.forwardCancel(m.Body)
			}
		case (m.Kind == handover.KindClientAccepted || m.Kind == handover.KindClientRefused) && len(m.Body) >= 8:
			s.completeTransfer(binary.BigEndian.Uint64(m.Body), m.Kind == handover.KindClientAccepted)
			if m.Kind == handover.KindClientRefused {
				s.p.log.Info("a client stays with this process", "why", string(m.Body[8:]))
			}
		}
	}
}

func (s *successor) completeTransfer(n uint64, taken bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if result := s.pending[n]; result != nil {
		result <- taken // has room
		delete(s.pending, n)
	}
}
