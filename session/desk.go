package session

import (
	"container/list"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// desk is what a session works with. Its loop lends it one from the first byte of a request until
// the client is idle again, outside a transaction: most clients are idle, and without a desk they
// need half the memory.
type desk struct {
	transit
	short           shortcut
	cycle           cycle
	transcript      transcript
	late            late
	prelude         *setting.Change  // goes in front of the batch that is about to be sent
	need            lsn.Position     // what the read that is being placed has to show
	footprint       route.Footprint  // the tables that it reads; zero: all of them
	catalogID       uint64           // of the catalog before the read was classified
	placesStatement bool             // it is one statement's placement, not a transaction's
	alone           bool             // level auto has placed it without asking the leader
	ackAfter        topology.Instant // see awaitAnnouncement; 0: there is nothing to wait for
	guessed         guess            // that the read was, before it began anew
	cut             error            // why the connection that is held was closed from here

	cursors []*bufferedCursor // cursor.go
	capture *capture          // receives what would go to the client

	// While the client proves who it is:
	stranger *list.Element // its place in peers.strangers
	facade   *facade       // what it is shown, on TLS
}

// late is what the client is to be told of its settings before it is told that the batch is over.
type late struct {
	messages []byte
	params   map[string]string // parameters that it may have to be told of, as it was told them last
}

func (l *late) any() bool { return l.messages != nil || l.params != nil }

// spareDesks is how many a loop keeps.
const spareDesks = 64

// lendDesk gives the session a desk, if it has none.
func (s *session) lendDesk() {
	if s.desk != nil {
		return
	}
	h := s.peers
	if last := len(h.desks) - 1; last >= 0 {
		s.desk, h.desks = h.desks[last], h.desks[:last]
		return
	}
	s.desk = new(desk)
}

// leaveDesk gives it back, if nothing lies there that is still needed.
func (s *session) leaveDesk() {
	d := s.desk
	if d == nil {
		return
	}
	d.out.thin()
	d.cycle.thin(s.peers)
	if !s.ended && (s.conn != nil || s.status != wire.Idle || s.aborted || s.severed != nil || d.occupied()) {
		return
	}
	*d = desk{transit: transit{out: outlet{extra: d.out.extra[:0]}}}
	s.returnDesk()
}

// returnDesk gives back a desk that is clear.
func (s *session) returnDesk() {
	if h := s.peers; len(h.desks) < spareDesks {
		h.desks = append(h.desks, s.desk)
	}
	s.desk = nil
}

// occupied reports whether something is on its way, or to be told, or a cursor is buffered.
func (d *desk) occupied() bool {
	return d.in.Attached() || d.skip > 0 || d.upFrom != nil || len(d.out.extra) > 0 || d.late.any() || len(d.cursors) > 0
}
