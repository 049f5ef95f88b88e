package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/cursor"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/outbound"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/relay"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/reuse"
)

// requestState holds the state that only an active session needs. The session takes one from its
// loop's free list at the first byte of a request, and returns it when the client is idle outside a
// transaction. Most clients are idle, and this halves their memory.
type requestState struct {
	// In the order in which a request passes through them.
	front    frontend.Conn
	shortcut shortcutRead
	req      request.Request
	cursors  cursor.Buffer
	plan     readplan.Plan // of the current read
	cluster  clusterFacts  // for that plan
	checkout checkout.Checkout
	out      outbound.Queue
	relay    relay.Relay
	reuse    reuse.Guard

	txnStart    time.Duration // loop clock time at which the current transaction began
	mayWrite    bool          // the request may write, and has passed the check for paused writes
	hasExported bool          // the session has entries in its database's exportedSnapshots
}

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
	} else {
		s.requestState = new(requestState)
	}
	s.connectClient()
}

// connectClient gives the parts of the requestState that the shortcut uses the parts of the session that they work with.
func (s *session) connectClient() {
	s.front.Deps = frontend.Deps{Net: s.client, Loop: s.loop, Traffic: s.traffic, Statements: &s.statements, Waiter: &s.waiter}
	if s.db == nil { // the client is logging in
		s.reuse.Deps = reuse.Deps{}
		return
	}
	s.reuse.Deps = reuse.Deps{
		ID: s.id, DB: s.db.Database, CustomReads: &s.db.customReads, UsesCurrval: &s.user.usesCurrval,
		Held: &s.held, Settings: &s.settings, Txn: &s.txn,
	}
}

// connectRequestState is like connectClient, for all parts.
func (s *session) connectRequestState() {
	s.connectClient()
	s.req.Deps = request.Deps{
		Session: (*host)(s), Client: &s.front, Settings: &s.settings, Statements: &s.statements, Txn: &s.txn, Held: &s.held, Reuse: &s.reuse,
		DB: s.reuse.DB, Loop: &s.loopState.requests, Database: s.source.Spec.Login.Database, Fingerprint: s.source.Spec.Fingerprint, PID: s.pid,
	}
	s.checkout.Deps = checkout.Deps{
		Session: (*host)(s), Source: &s.source, Client: &s.front, Settings: &s.settings, Held: &s.held, Reuse: &s.reuse, LessBusyNode: (*queuedRead)(s),
	}
	if s.user != nil {
		s.checkout.RoleAlteredAt = &s.user.alteredAt
	}
	s.out.Deps = outbound.Deps{
		Session: (*host)(s), Request: &s.req, Client: &s.front, Settings: &s.settings, Statements: &s.statements, Txn: &s.txn, Held: &s.held,
		Reuse: &s.reuse, DB: s.reuse.DB, Rejected: &s.srv.rejectedSettings,
	}
	s.relay.Deps = relay.Deps{
		Session: (*host)(s), Request: &s.req, Queue: &s.out, Client: &s.front, Settings: &s.settings, Statements: &s.statements, Txn: &s.txn, Held: &s.held,
	}
}

// isConnected reports whether connectRequestState has been called.
func (rs *requestState) isConnected() bool { return rs.relay.Session != nil }

// releaseRequestStateIfIdle clears the session's per-request state and returns it to the event
// loop's free list, unless the session still needs it.
func (s *session) releaseRequestStateIfIdle() {
	rs := s.requestState
	if rs == nil {
		return
	}
	rs.front.Out.Shrink()
	rs.req.ReleaseBuffers(&s.loopState.requests)
	if !s.ended && (s.held.Conn != nil || s.txn.IsOpen() || s.settings.HasDeferred() || rs.hasPendingData()) {
		return
	}
	s.releaseRequestState()
}

// releaseRequestState returns the requestState to the loop's free list. The shortcut leaves nothing in it, unless it has
// needed the other parts.
func (s *session) releaseRequestState() {
	if rs := s.requestState; rs.isConnected() {
		*rs = requestState{front: frontend.Conn{Out: rs.front.Out.Emptied()}}
	}
	if ls := s.loopState; len(ls.freeRequestStates) < maxFreeRequestStates {
		ls.freeRequestStates = append(ls.freeRequestStates, s.requestState)
	}
	s.requestState = nil
}

// hasPendingData reports whether the request state holds buffered input, output or cursor rows.
func (rs *requestState) hasPendingData() bool {
	return rs.front.In.Attached() || rs.front.BytesToSkip > 0 || rs.out.HasBuffer() || rs.front.Out.HasCopy() || !rs.cursors.IsEmpty()
}
