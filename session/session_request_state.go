package session

import (
	"container/list"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// requestState is what a session works with. Its loop lends it one from the first byte of a request until
// the client is idle again, outside a transaction: most clients are idle, and without a desk they
// need half the memory.
type requestState struct {
	ioBuffers
	shortcut          shortcutRead
	cycle             cycle
	transcript        transcript
	deferred          deferredReports
	pendingSettings   *setting.Change  // goes in front of the batch that is about to be sent
	requiredPos       lsn.Position     // what the read that is being placed has to show
	footprint         route.Footprint  // the tables that it reads; zero: all of them
	catalogID         uint64           // of the catalog before the read was classified
	placingStatement  bool             // it is one statement's placement, not a transaction's
	soleProxy         bool             // level auto has placed it without asking the leader
	ackAfter          topology.Instant // see awaitProxyAnnounced; 0: there is nothing to wait for
	failedSpeculation speculation      // that the read was, before it began anew
	closeCause        error            // why the connection that is held was closed from here

	cursors []*bufferedCursor // cursor.go
	capture *capturedResponse // receives what would go to the client

	// While the client proves who it is:
	pendingAuthElem *list.Element // its place in peers.strangers
	tlsBinding      *tlsBinding   // what it is shown, on TLS
}

// deferredReports is what the client is to be told of its settings before it is told that the batch is over.
type deferredReports struct {
	messages []byte
	params   map[string]string // parameters that it may have to be told of, as it was told them last
}

func (l *deferredReports) hasAny() bool { return l.messages != nil || l.params != nil }

// maxFreeRequestStates is how many a loop keeps.
const maxFreeRequestStates = 64

// acquireRequestState gives the session a desk, if it has none.
func (s *session) acquireRequestState() {
	if s.requestState != nil {
		return
	}
	ls := s.loopState
	if last := len(ls.freeRequestStates) - 1; last >= 0 {
		s.requestState, ls.freeRequestStates = ls.freeRequestStates[last], ls.freeRequestStates[:last]
		return
	}
	s.requestState = new(requestState)
}

// releaseRequestStateIfIdle gives it back, if nothing lies there that is still needed.
func (s *session) releaseRequestStateIfIdle() {
	rs := s.requestState
	if rs == nil {
		return
	}
	rs.clientOut.shrink()
	rs.cycle.releaseBuffers(s.loopState)
	if !s.ended && (s.serverConn != nil || s.txnStatus != wire.Idle || s.txnLost || s.txnLostErr != nil || rs.hasPendingData()) {
		return
	}
	*rs = requestState{ioBuffers: ioBuffers{clientOut: clientWriteBuffer{copied: rs.clientOut.copied[:0]}}}
	s.releaseRequestState()
}

// releaseRequestState gives back a desk that is clear.
func (s *session) releaseRequestState() {
	if ls := s.loopState; len(ls.freeRequestStates) < maxFreeRequestStates {
		ls.freeRequestStates = append(ls.freeRequestStates, s.requestState)
	}
	s.requestState = nil
}

// hasPendingData reports whether something is on its way, or to be told, or a cursor is buffered.
func (rs *requestState) hasPendingData() bool {
	return rs.clientIn.Attached() || rs.clientBytesToSkip > 0 || rs.serverOutBuf != nil || len(rs.clientOut.copied) > 0 || rs.deferred.hasAny() || len(rs.cursors) > 0
}
