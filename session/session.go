package session

import (
	"errors"
	"fmt"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

const (
	noNode     = placement.NoNode
	idleStatus = wire.Idle
)

// session is one client. It runs as a task from the first byte of a request to
// the last of its answer, unless that takes the shortcut; in between it is this struct and nothing else.
// So its size counts (TestSize).
type session struct {
	srv    *Server
	peers  *loopSessions
	loop   *reactor.Loop
	client *reactor.Conn
	begun  time.Time
	serial uint64 // tells it from all other sessions

	// Each of these is declared in the file that is about it.
	identity       // login.go: who the client is
	promises       // token.go: what the session's reads may miss, and what it has written and seen
	transaction    // transcript.go
	holding        // borrow.go: the server connection that it holds
	clientSettings // settings.go
	prepared       // steps.go: its statements
	leaving        // gone.go: signs that the client, or the session, is about to end
	metering       // traffic.go: what is counted of it

	activity
	*desk          // desk.go: nil while the client is idle
	routed routing // of the last statement, for SHOW lsnproxy.node
}

// activity is what the session is doing.
type activity struct {
	task             *reactor.Task // while it runs
	relaying         bool          // a replication connection, or the console's: its task runs as long as it lives
	barred           bool          // waits at the barrier of a paused database (pause.go)
	serving          bool          // past it: what is done for the client may need a server
	cancelled        bool          // by a cancel request, while waiting for a connection or position
	declaresOnLeader bool          // a cursor of its own could not be buffered (cursor.go)
	stays            bool          // no other process takes it over
	elsewhere        elsewhere     // where its transaction would be, were it not for a dry run (advice.go)
}

// waker wakes the session's task; nobody while it has none.
func (a *activity) waker() reactor.Waker {
	if a.task == nil {
		return reactor.Waker{}
	}
	return a.task.Waker()
}

// transit is what is on its way between client and server.
type transit struct {
	in     wire.Buffer // from the client
	skip   int         // bytes of the client's that belong to a message nobody wants any more
	up     []byte      // to the server, not written yet
	upFrom []byte      // the memory of up, to be returned
	out    outlet      // to the client

	midMessage bool // the client may have received only a part of the last message (panic.go)
}

// routing is how a statement was routed.
type routing struct {
	node   int
	leader bool
	why    placement.Why
	reason route.Reason
	level  placement.Level
	alone  bool // level auto did not have to ask the leader
	waits  bool // the follower of a read has to be asked to wait for what that needs

	// Of a read: what else SHOW lsnproxy.route tells.
	need   lsn.Position
	waited time.Duration
	view   *topology.View // that it was placed by
}

// dialect is what of a session's settings decides how its statements read.
type dialect struct {
	conforming bool // standard_conforming_strings
	readable   bool // client_encoding keeps ASCII bytes for ASCII characters
}

var usualDialect = dialect{conforming: true, readable: true}

// note takes note of a parameter that the server has reported.
func (d *dialect) note(name, value string) {
	switch name {
	case "standard_conforming_strings":
		d.conforming = value == "on"
	case "client_encoding":
		// The encodings that only clients may use (PG_ENCODING_BE_LAST in
		// mb/pg_wchar.h): their second bytes may look like ASCII.
		switch value {
		case "SJIS", "BIG5", "GBK", "UHC", "GB18030", "JOHAB", "SHIFT_JIS_2004":
			d.readable = false
		default:
			d.readable = true
		}
	}
}

// noDeadline is for a Wait that may take any time.
var noDeadline time.Time

// errEnd ends a session without a word: the client has left or must go.
var errEnd = clienterr.ErrDisconnect

// Run implements reactor.Runner: the client is there, or has said something, or
// the connection that the session holds has.
func (s *session) Run(t *reactor.Task) {
	if s.ended || s.task != nil { // client and server may both have spoken
		return
	}
	s.client.OnReady(nil)
	if s.conn != nil {
		s.conn.Net.OnReady(nil)
	}
	s.task = t
	s.lendDesk()
	err := s.run()
	s.task = nil
	if err != nil {
		s.end(err)
	}
	s.leaveDesk()
}

func (s *session) run() error {
	if s.db == nil {
		if err := s.login(); err != nil {
			return err
		}
		s.enterTraffic()
		s.serving = false
	}
	if s.onShortcut() {
		if err := s.carryOn(); err != nil || s.onShortcut() {
			return err
		}
	}
	for {
		if s.mayHandOver() {
			if err := s.handOver(); err != nil {
				return err
			}
		}
		if s.srv.urgent.Load() && s.status == wire.Idle {
			return errClosed
		}
		for s.accused && s.task.Wait(noDeadline)&reactor.Closed == 0 {
		}
		if s.terminated {
			return errTerminated
		}
		if s.conn != nil && s.conn.Net.Readable() {
			if err := s.hearServer(); err != nil {
				return err
			}
		}
		if s.unresolved != nil && s.status == wire.Idle && s.conn != nil {
			if err := s.resolve(); err != nil {
				return err
			}
		}
		if s.in.Len() == 0 && !s.client.Readable() {
			s.rest()
			return nil
		}
		s.cancelled = false
		if s.unresolvedLost != nil {
			if err := s.resolveLost(); err != nil {
				return err
			}
		}
		if s.db.Catalog() == nil {
			s.awaitCatalog()
		}
		if err := s.serveOne(); err != nil {
			return err
		}
	}
}

// rest lets go of everything that an idle client does not need, and asks to be
// run again when the client, or the server of a held connection, speaks.
func (s *session) rest() {
	s.rested = s.loop.Clock()
	s.dropIn()
	if s.conn != nil {
		s.conn.Net.OnReady(s)
	}
	s.client.OnReady(s)
}

// dropIn returns the memory of the client's buffer.
func (s *session) dropIn() {
	if s.in.Attached() && s.in.Len() == 0 {
		s.giveBack(s.in.Detach())
	}
}

// fill reads more from the client, waiting for it. Growing is the caller's
// business: a full buffer is an error here.
func (s *session) fill() error {
	if !s.in.Attached() {
		s.in.Attach(s.loop.Borrow())
	}
	space := s.in.Space()
	if len(space) == 0 {
		return fmt.Errorf("%w: the buffer is full", wire.ErrFraming)
	}
	n, _ := s.client.Read(space)
	s.in.Filled(n)
	s.traffic.Received += uint64(n)
	if n == 0 { // whatever the reason, nobody is there to be told
		return errEnd
	}
	return nil
}

// end closes everything the session has.
func (s *session) end(err error) {
	if s.ended {
		return
	}
	s.ended = true
	var told *wire.Error
	switch {
	case errors.Is(err, errClosed):
		told = &wire.Error{Severity: "FATAL", Code: sqlstate.AdminShutdown, Message: "terminating connection due to administrator command"}
	case errors.As(err, &told):
		s.complain(told)
	case errors.Is(err, wire.ErrFraming):
		told = &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: "invalid message length"}
	}
	s.noteEnd(told)
	if told != nil {
		last := *told
		last.Severity = "FATAL"
		_, _ = s.client.TryWrite(last.Append(nil))
	}
	if s.conn != nil {
		s.conn.Net.OnReady(nil)
		s.destroy()
	}
	s.repin(route.PinNone)
	s.leaveHome()
	s.client.OnReady(nil)
	_ = s.client.Close()
	if s.desk != nil {
		if s.in.Attached() {
			s.in.Consume(s.in.Len())
			s.dropIn()
		}
		s.dropUp()
	}
	s.forgetStatements()
	s.srv.remove(s)
}

// hold makes conn the session's until release or destroy.
func (s *session) hold(c *backend.Conn, g *pool.Group, leader bool) {
	s.conn, s.group, s.onLeader, s.cut = c, g, leader, nil
	if !c.In.Attached() {
		c.In.Attach(s.loop.Borrow())
	}
}

// release gives the connection back, unless something is left in it or about to
// hit it.
func (s *session) release() {
	c, g := s.conn, s.group
	s.conn, s.group = nil, nil // no further cancel request goes there
	closed := false
	for c.Cancels > 0 && !closed { // one on its way must not hit the next session's query
		closed = s.task.Wait(noDeadline)&reactor.Closed != 0
	}
	unfit := closed || c.In.Len() > 0 || c.Hunted || s.prelude != nil // not what it is said to be in line with
	s.prelude = nil
	s.giveBack(c.In.Detach())
	if unfit {
		g.Destroy(c)
	} else {
		g.Release(c)
	}
}

// destroy drops the connection: its state is not known, or not fit for others.
func (s *session) destroy() {
	c, g := s.conn, s.group
	s.conn, s.group, s.prelude = nil, nil, nil
	s.dropUnresolved()
	s.giveBack(c.In.Detach())
	g.Destroy(c)
}

// hearServer deals with what the server of a held connection said between
// requests: notifications and notices go to the client, a closed connection is
// remembered for the next request.
func (s *session) hearServer() error {
	s.cycle.begin()
	var err error
	for err == nil && (s.conn.Net.Readable() || s.cycle.skip > 0) { // in the middle of a message nothing else can be said
		if !s.conn.Net.Readable() {
			if err = s.await(); err != nil {
				return err
			}
		}
		if err = s.readServer(); err == nil {
			err = s.flush()
		}
	}
	var lost *lostError
	if !errors.As(err, &lost) {
		return err
	}
	if s.cycle.skip > 0 {
		return errEnd
	}
	return s.sever(lost)
}

// sever gives up a held connection that was lost while nothing was under way on it.
func (s *session) sever(lost *lostError) error {
	told := lostText(lost.cause, s.cycle.fatal)
	s.out.spill(s.conn)
	held := s.dropLost()
	if err := s.flush(); err != nil {
		return err
	}
	if lost.ends || held {
		told.Severity = "FATAL"
		return told // as directly; or its state went with the connection
	}
	if s.status != wire.Idle {
		s.aborted, s.severed = true, told
	}
	return nil
}
