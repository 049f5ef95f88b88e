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
	link     *handover.Link
	sockets  map[string]*os.File   // its listening ones, by what they are for
	leader   bool                  // it has one
	writes   bool                  // which it may write to
	seat     bool                  // it has one, that this process is to take
	disabled []string              // databases that take no new clients
	left     chan []byte           // what comes with that
	words    chan handover.Message // on their way to it
	ended    chan struct{}         // closed when it has
	orders   orders
}

// maxWords is how many cancel requests, and words of elections, wait for the old process; more are
// dropped, as between proxies.
const maxWords = 64

// askPredecessor asks the process that waits at path for its sockets; nil if none does.
func askPredecessor(path string, own handover.Identity) (*predecessor, error) {
	link, err := handover.Dial(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b := &predecessor{
		link: link, sockets: make(map[string]*os.File), left: make(chan []byte, 1), words: make(chan handover.Message, maxWords),
		ended: make(chan struct{}),
	}
	if err := b.ask(own); err != nil {
		b.drop()
		_ = link.Close()
		return nil, err
	}
	return b, nil
}

func (b *predecessor) ask(own handover.Identity) error {
	text, _ := json.Marshal(handover.Request{Version: handover.ProtocolVersion, Seat: own}) // never fails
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
		m.Drop()
		return fmt.Errorf("the running proxy speaks version %d of the hand-over, and this one %d", o.Version, handover.ProtocolVersion)
	}
	for i, fd := range m.Files {
		b.sockets[o.Sockets[i]] = os.NewFile(uintptr(fd), o.Sockets[i])
	}
	b.leader, b.writes, b.seat, b.disabled = o.Leader, o.Writes, o.Seat, o.Disabled
	if o.Refusal != "" {
		return errors.New(o.Refusal)
	}
	return nil
}

// take returns the listening socket of that name; nil: there is none.
func (b *predecessor) take(name string) (net.Listener, error) {
	if b == nil || b.sockets[name] == nil {
		return nil, nil
	}
	f := b.sockets[name]
	delete(b.sockets, name)
	defer f.Close()
	return net.FileListener(f)
}

// drop closes the sockets that nothing was made of.
func (b *predecessor) drop() {
	if b != nil {
		for _, f := range b.sockets {
			_ = f.Close()
		}
		clear(b.sockets)
	}
}

// successionWait is how long a new process may take to find the leader that the old one has.
const successionWait = 30 * time.Second

// awaitLeader returns once there is a leader, if the old process has one: else clients who are
// well served there would wait here.
func (b *predecessor) awaitLeader(board *topology.Board) error {
	if !b.leader {
		return nil
	}
	for end := time.Now().Add(successionWait); board.View().Leader == topology.NoLeader; time.Sleep(5 * time.Millisecond) {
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

// succeed has this process do all that the old one does, and take its clients until that has ended.
func (p *Proxy) succeed(c config.Config) error {
	b := p.before
	if err := b.awaitLeader(p.board); err != nil {
		return err
	}
	awaitAnnouncement(p.board)
	context.AfterFunc(p.ctx, func() { _ = b.link.Close() })
	p.working.Go(func() { p.receiveClients(b) })
	p.working.Go(b.speak) // until that ends
	web, err := p.listenHTTP(c)
	if err != nil {
		return err
	}
	if err := p.decide(c, web); err != nil {
		if web != nil {
			_ = web.Close()
		}
		return fmt.Errorf("take over: %w", err)
	}
	for _, database := range b.disabled {
		p.server.Disable(database, true)
	}
	p.stage.Store(serving) // the old one accepts clients until this one does
	p.serveHTTP(c, web)
	if err := p.serveClients(c); err != nil {
		return err
	}
	b.drop()
	if err := b.link.Send(handover.Message{Kind: handover.KindServing}); err != nil {
		return fmt.Errorf("take over: %w", err)
	}
	p.keepFiles(false) // they are this process's now
	return nil
}

// decide begins to take part in elections and to look after the leader, in the old process's place if it
// had one there.
func (p *Proxy) decide(c config.Config, web net.Listener) error {
	left, err := p.before.takeSeat()
	if err != nil {
		return err
	}
	if err := p.startElection(c, web, left); err != nil {
		return err
	}
	p.startFailover(c)
	p.seekServers()
	if left == nil {
		return nil
	}
	return p.awaitLease(c.Cluster.Lease)
}

// receiveClients has those be served here whom the old process gives away. It does not wait for
// one before it takes the next: on a busy machine each has to be waited for.
func (p *Proxy) receiveClients(b *predecessor) {
	defer close(b.ended)
	arrivals := p.server.Inherit()
	defer arrivals.Done()
	var taken atomic.Int64
	var taking sync.WaitGroup // as many as the old process has on their way
	for {
		m, err := b.link.Receive()
		if err != nil {
			taking.Wait()
			p.log.Info("the process before this one serves nobody any more", "taken", taken.Load())
			return
		}
		switch {
		case m.Kind == handover.KindElectionState:
			b.left <- m.Body // has room for the one that there is
		case m.Kind == handover.KindElection:
			p.mandate.hearGuest(m.Body)
		case m.Kind == handover.KindCommandDone:
			b.orders.end(string(m.Body), nil)
		}
		if m.Kind != handover.KindClient || len(m.Files) != 1 || len(m.Body) < 8 {
			m.Drop()
			continue
		}
		taking.Go(func() {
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

// speak sends what tell was given.
func (b *predecessor) speak() {
	for {
		select {
		case m := <-b.words:
			_ = b.link.Send(m) // nobody is told
		case <-b.ended:
			return
		}
	}
}

// cancel hands a cancel request for none of the clients here to the old process. It does not wait.
func (b *predecessor) cancel(packet []byte) { b.tell(handover.KindCancel, packet) }

// tell has something said to the old process. It does not wait.
func (b *predecessor) tell(kind byte, body []byte) {
	if !b.serves() {
		return
	}
	select {
	case b.words <- handover.Message{Kind: kind, Body: body}:
	default:
	}
}

// serves reports whether the old process has clients yet.
func (b *predecessor) serves() bool {
	if b == nil {
		return false
	}
	select {
	case <-b.ended:
		return false
	default:
		return true
	}
}
