package proxy

import (
	"context"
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
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// predecessor is the process whose place this one takes. nil: there is none.
type predecessor struct {
	link             *handover.Link
	sockets          map[string]*os.File   // its listening ones, by what they are for
	hasLeader        bool                  // it has one
	canWrite         bool                  // which it may write to
	hasElectionState bool                  // it has one, that this process is to take
	disabled         []string              // databases that take no new clients
	electionState    chan []byte           // what comes with that
	outbox           chan handover.Message // on their way to it
	done             chan struct{}         // closed when it has
	commands         pendingCommands
}

// outboxSize is how many cancel requests, and words of elections, wait for the old process; more are
// dropped, as between proxies.
const outboxSize = 64

// dialPredecessor asks the process that waits at path for its sockets; nil if none does.
func dialPredecessor(path string, own handover.Identity) (*predecessor, error) {
	link, err := handover.Dial(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b := &predecessor{
		link: link, sockets: make(map[string]*os.File), electionState: make(chan []byte, 1), outbox: make(chan handover.Message, outboxSize),
		done: make(chan struct{}),
	}
	if err := b.requestOffer(own); err != nil {
		b.closeUnusedSockets()
		_ = link.Close()
		return nil, err
	}
	return b, nil
}

func (b *predecessor) requestOffer(own handover.Identity) error {
	text, _ := json.Marshal(handover.Request{Version: handover.ProtocolVersion, Identity: own}) // never fails
	if err := b.link.Send(handover.Message{Kind: handover.KindRequest, Body: text}); err != nil {
		return err
	}
	m, err := b.link.Receive()
	if errors.Is(err, io.EOF) {
		err = errors.New("the running proxy has sent this one away: its log says why")
	}
	if err != nil {
		return err
	}
	var o handover.Offer
	if err := json.Unmarshal(m.Body, &o); err != nil || m.Kind != handover.KindOffer || o.Version != handover.ProtocolVersion || len(m.Files) != len(o.Sockets) {
		m.CloseFiles()
		return fmt.Errorf("the running proxy speaks version %d of the hand-over, and this one %d", o.Version, handover.ProtocolVersion)
	}
	for i, fd := range m.Files {
		b.sockets[o.Sockets[i]] = os.NewFile(uintptr(fd), o.Sockets[i])
	}
	b.hasLeader, b.canWrite, b.hasElectionState, b.disabled = o.HasLeader, o.CanWrite, o.HasElectionState, o.Disabled
	if o.Refusal != "" {
		return errors.New(o.Refusal)
	}
	return nil
}

// takeListener returns the listening socket of that name; nil: there is none.
func (b *predecessor) takeListener(name string) (net.Listener, error) {
	if b == nil || b.sockets[name] == nil {
		return nil, nil
	}
	f := b.sockets[name]
	delete(b.sockets, name)
	defer f.Close()
	return net.FileListener(f)
}

// closeUnusedSockets closes the sockets that nothing was made of.
func (b *predecessor) closeUnusedSockets() {
	if b != nil {
		for _, f := range b.sockets {
			_ = f.Close()
		}
		clear(b.sockets)
	}
}

// takeOverLeaderTimeout is how long a new process may take to find the leader that the old one has.
const takeOverLeaderTimeout = 30 * time.Second

// awaitLeader returns once there is a leader, if the old process has one: else clients who are
// well served there would wait here.
func (b *predecessor) awaitLeader(board *topology.Board) error {
	if !b.hasLeader {
		return nil
	}
	for end := time.Now().Add(takeOverLeaderTimeout); board.View().Leader == topology.NoLeader; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			return errors.New("take over: the running proxy has a leader, and this one finds none\n" + board.View().Text())
		}
	}
	return nil
}

// awaitAnnouncement waits until other proxies must have seen this one on the leader. Until then it would have to
// delay the acknowledgement of each commit, while the old process can serve the clients without delay.
func awaitAnnouncement(board *topology.Board) {
	for end := time.Now().Add(2 * topology.Lease); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if v := board.View(); v.Leader == topology.NoLeader || v.Announced(topology.Now()) {
			return
		}
	}
}

// takeOverService has this process do all that the old one does, and take its clients until that has ended.
func (p *Proxy) takeOverService(c config.Config) error {
	b := p.predecessor
	if err := b.awaitLeader(p.board); err != nil {
		return err
	}
	awaitAnnouncement(p.board)
	context.AfterFunc(p.ctx, func() { _ = b.link.Close() })
	p.background.Go(func() { p.receiveFromPredecessor(b) })
	p.background.Go(b.sendLoop) // until that ends
	httpListener, err := p.listenHTTP(c)
	if err != nil {
		return err
	}
	if err := p.takeOverElection(c, httpListener); err != nil {
		if httpListener != nil {
			_ = httpListener.Close()
		}
		return fmt.Errorf("take over: %w", err)
	}
	for _, database := range b.disabled {
		p.server.Disable(database, true)
	}
	p.stage.Store(stageServing) // the old one accepts clients until this one does
	p.serveHTTP(c, httpListener)
	if err := p.serveClients(c); err != nil {
		return err
	}
	b.closeUnusedSockets()
	if err := b.link.Send(handover.Message{Kind: handover.KindServing}); err != nil {
		return fmt.Errorf("take over: %w", err)
	}
	p.keepSocketFiles(false) // they are this process's now
	return nil
}

// takeOverElection begins to take part in elections and to look after the leader, in the old process's place if it
// had one there.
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
	return p.awaitLease(c.Cluster.Lease)
}

// receiveFromPredecessor has those be served here whom the old process gives away. It does not wait for
// one before it takes the next: on a busy machine each has to be waited for.
func (p *Proxy) receiveFromPredecessor(b *predecessor) {
	defer close(b.done)
	arrivals := p.server.Inherit()
	defer arrivals.Done()
	var taken atomic.Int64
	var wg sync.WaitGroup // as many as the old process has on their way
	for {
		m, err := b.link.Receive()
		if err != nil {
			wg.Wait()
			p.log.Info("the process before this one serves nobody any more", "taken", taken.Load())
			return
		}
		switch {
		case m.Kind == handover.KindElectionState:
			b.electionState <- m.Body // has room for the one that there is
		case m.Kind == handover.KindElection:
			p.lease.receiveFromPredecessor(m.Body)
		case m.Kind == handover.KindCommandDone:
			b.commands.complete(string(m.Body), nil)
		}
		if m.Kind != handover.KindClient || len(m.Files) != 1 || len(m.Body) < 8 {
			m.CloseFiles()
			continue
		}
		wg.Go(func() {
			if b.receiveClient(arrivals, m) {
				taken.Add(1)
			}
		})
	}
}

// receiveClient has one be served here, and tells the old process whether it is.
func (b *predecessor) receiveClient(arrivals *session.Arrivals, m handover.Message) (taken bool) {
	number, state := m.Body[:8], m.Body[8:]
	begin, err := arrivals.Take(m.Files[0], state)
	if err != nil {
		_ = b.link.Send(handover.Message{Kind: handover.KindClientRefused, Body: append(number[:8:8], err.Error()...)})
		return false
	}
	// Once the kernel has this the old process will read it, whatever becomes of us.
	begin(b.link.Send(handover.Message{Kind: handover.KindClientAccepted, Body: number}) == nil)
	return true
}

// sendLoop sends what tell was given.
func (b *predecessor) sendLoop() {
	for {
		select {
		case m := <-b.outbox:
			_ = b.link.Send(m) // nobody is told
		case <-b.done:
			return
		}
	}
}

// forwardCancel hands a cancel request for none of the clients here to the old process. It does not wait.
func (b *predecessor) forwardCancel(packet []byte) { b.enqueue(handover.KindCancel, packet) }

// enqueue has something said to the old process. It does not wait.
func (b *predecessor) enqueue(kind byte, body []byte) {
	if !b.isServing() {
		return
	}
	select {
	case b.outbox <- handover.Message{Kind: kind, Body: body}:
	default:
	}
}

// isServing reports whether the old process has clients yet.
func (b *predecessor) isServing() bool {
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
