package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A View has an epoch: the decree's, or, where no proxies decide, a count of the leaders seen. A
// session remembers under which one it took its connection to the leader, and asks before each
// batch that goes there, and each answer that comes from there, whether that may still go on
// (mayContinueOnLeader). So a proxy that stood still meanwhile passes no old leader's word on as success.
//
// The warden cuts the connections that sessions hold to a former leader: idle ones at once, and
// all when the lease is over or the server does not answer. Until then transactions may come to
// their end. Sessions that stand in line for one go on. When nothing is left it acknowledges the
// decree, for which the coordinator waits.

// Mandate is this proxy's right to write, in a cluster of proxies. None of its
// methods may block.
type Mandate interface {
	// MayWrite says whether something new may begin now, and under which decree's epoch.
	MayWrite(now time.Time) (epoch uint64, until time.Time, ok bool)
	// MayFinish says whether what began under the decree of epoch may still go on.
	MayFinish(epoch uint64, now time.Time) bool
	// Acknowledge says that nothing is written here under a decree before that of
	// epoch any more.
	Acknowledge(epoch uint64)
}

// errLeaderChanged is the cause of a connection's loss when it was cut because its
// server leads no more, or may not be written to from here any more.
var errLeaderChanged = clienterr.ErrLeaderChanged

// leaderChangedError is what the client is told of that.
var leaderChangedError = wire.Error{
	Code: sqlstate.ConnectionFailure, Message: "the leader was replaced, or may not be written to any more",
	Hint: "The transaction has to be run again.",
}

// writableEpoch reports whether something new may be sent to node now, as the leader,
// and under which epoch.
func (s *Server) writableEpoch(node int) (epoch uint64, ok bool) {
	v := s.board.View()
	if v.Leader != node {
		return 0, false
	}
	m := s.options().Mandate
	if m == nil {
		return v.Epoch, true
	}
	epoch, _, ok = m.MayWrite(time.Now())
	return epoch, ok && epoch == v.Epoch
}

// mayContinueOnLeader reports whether what the session has begun on the leader may go on. It
// is asked before each batch is sent there, and before each answer from there is
// believed: a proxy that stood still meanwhile may have sent to, and heard from, a
// server that others have replaced.
func (s *session) mayContinueOnLeader() bool {
	if m := s.srv.options().Mandate; m != nil {
		return m.MayFinish(s.epoch, time.Now())
	}
	return s.epoch == s.srv.board.View().Epoch
}

// leasePollInterval is how often the warden looks whether the write lease has run out.
const leasePollInterval = 20 * time.Millisecond

// fencePollInterval is how often it looks whether transactions are over.
const fencePollInterval = 2 * time.Millisecond

// fenceLoop ends what runs on a leader that is none any more. It is a goroutine of the
// server, which ends with its context; Close waits for it.
func (s *Server) fenceLoop() {
	defer s.background.Done()
	epochChanged := make(chan struct{}, 1)
	ticker := time.NewTicker(leasePollInterval)
	defer ticker.Stop()
	if s.options().Mandate == nil {
		ticker.Stop()
	}
	epoch, leased := s.board.View().Epoch, false
	for s.ctx.Err() == nil {
		wait := s.watcher.Await(lagwatch.Need{Node: noNode}, func(v *topology.View) bool { return v.Epoch != epoch }, func() {
			select {
			case epochChanged <- struct{}{}:
			default:
			}
		})
		select {
		case <-epochChanged:
		case <-ticker.C:
		case <-s.ctx.Done():
		}
		wait.Cancel()
		if v := s.board.View(); v.Epoch != epoch {
			epoch = v.Epoch
			s.fenceOldEpochs(v)
		}
		wasLeased := leased
		if leased = s.hasWriteLease(); wasLeased && !leased {
			for s.closeFencedConns(epoch) > 0 && s.ctx.Err() == nil { // the lease has run out
				s.sleep(fencePollInterval)
			}
		}
	}
}

// hasWriteLease reports whether anything may go on under the present lease.
func (s *Server) hasWriteLease() bool {
	m := s.options().Mandate
	if m == nil {
		return true
	}
	now := time.Now()
	epoch, _, _ := m.MayWrite(now)
	return m.MayFinish(epoch, now)
}

// fenceOldEpochs ends what runs under decrees before that of v, and says so when nothing
// does any more. It gives up when a newer decree comes.
func (s *Server) fenceOldEpochs(v *topology.View) {
	for s.closeFencedConns(v.Epoch) > 0 {
		if s.sleep(fencePollInterval); s.ctx.Err() != nil || s.board.View().Epoch != v.Epoch {
			return
		}
	}
	if s.options().Mandate != nil {
		s.options().Mandate.Acknowledge(v.Epoch)
	}
}

// closeFencedConns closes the connections that sessions hold to a leader under a decree before
// that of epoch, or without a lease, and has those who stand in line for one go on.
// As long as the lease lasts and the server answers, transactions may come to their
// end. It returns how many are left.
func (s *Server) closeFencedConns(epoch uint64) int {
	counts := make(chan int, len(s.loops))
	posted := 0
	for _, ls := range s.loops {
		if ls.loop.Post(func() { counts <- ls.closeFencedConns(epoch) }) {
			posted++
		}
	}
	remaining := 0
	for range posted {
		select {
		case n := <-counts:
			remaining += n
		case <-s.ctx.Done():
			return remaining
		}
	}
	return remaining
}

// closeFencedConns does so for the sessions of one loop.
func (ls *loopState) closeFencedConns(epoch uint64) int {
	remaining := 0
	for x := range ls.sessions {
		if x.serverConn == nil && x.waitsForFormerLeader() {
			x.waker().Wake()
		}
		if x.serverConn == nil || !x.onLeader || x.epoch >= epoch && x.mayContinueOnLeader() {
			continue
		}
		remaining++
		idle := !x.isBusy() && x.txnStatus == wire.Idle
		if idle || x.dedicatedTask || !x.mayContinueOnLeader() || x.srv.board.View().Nodes[x.serverConn.Node].State == topology.Down {
			x.closeCause = errLeaderChanged
			_ = x.serverConn.Net.Close() // which wakes the session
		}
	}
	return remaining
}
