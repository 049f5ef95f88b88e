package session

import (
	"container/list"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// requestState holds the state that only an active session needs. The session takes one from its
// loop's free list at the first byte of a request, and returns it when the client is idle outside a
// transaction. Most clients are idle, and this halves their memory.
type requestState struct {
	ioBuffers
	requestTimes
	shortcut   shortcutRead
	readQueue  readQueue
	cycle      cycle
	transcript transcript
	deferred   deferredReports
	// commands that give the connection the session's settings, to be sent before the next batch
	pendingSettings  *setting.Change
	requiredPos      lsn.Position    // the WAL position that a follower must have replayed to serve the current read
	footprint        route.Footprint // the tables that the current read uses; the zero value means all
	catalogID        uint64          // ID of the catalog that was current before the read was classified
	placingStatement bool            // a node is being chosen for one statement, not for a whole transaction
	mayWrite         bool            // the request has passed the write barrier (server_pause_writes.go)
	soleProxy        bool            // at level auto, the node was chosen without querying the leader, because this is the only proxy
	// until when a commit's acknowledgement may have to wait (see awaitPeersKnowProxy); 0: no wait
	ackAfter          topology.Instant
	failedSpeculation speculation   // if the current read is a retry of a failed speculative read, the state of that attempt
	txnStart          time.Duration // loop clock time at which the current transaction began
	closeCause        error         // why the proxy closed the held connection

	cursors []*bufferedCursor // buffered holdable cursors (cursor_buffer.go)
	capture *capturedResponse // if not nil, the response is written here instead of to the client

	// These fields are used only until the client has authenticated.
	pendingAuthElem *list.Element // the session's element in loopState.pendingAuth
	tlsBinding      *tlsBinding   // nil without TLS
}

// deferredReports holds parameter changes that are reported to the client just before
// ReadyForQuery.
type deferredReports struct {
	messages []byte
	params   map[string]string // parameters that may have changed, with the values last sent to the client
}

func (l *deferredReports) hasAny() bool { return l.messages != nil || l.params != nil }

// maxFreeRequestStates is the maximum length of a loop's free list of request states.
const maxFreeRequestStates = 64

// acquireRequestState gives the session a requestState if it has none.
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

// releaseRequestStateIfIdle clears the requestState and returns it to the loop, unless the session
// still needs it.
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

// releaseRequestState returns the requestState, which must already be cleared, to the loop's free
// list.
func (s *session) releaseRequestState() {
	if ls := s.loopState; len(ls.freeRequestStates) < maxFreeRequestStates {
		ls.freeRequestStates = append(ls.freeRequestStates, s.requestState)
	}
	s.requestState = nil
}

// hasPendingData reports whether rs holds buffered input or output, deferred reports, or a buffered
// cursor.
func (rs *requestState) hasPendingData() bool {
	return rs.clientIn.Attached() || rs.clientBytesToSkip > 0 || rs.serverOutBuf != nil || len(rs.clientOut.copied) > 0 || rs.deferred.hasAny() || len(rs.cursors) > 0
}
