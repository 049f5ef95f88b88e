package standbycheck

import (
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Request is one session's request for proof. It is safe for concurrent use.
type Request struct {
	node        int
	onConfirmed func()
	target      lsn.LSN // the leader's flush LSN at the first query after the request; used only by the goroutine
	confirmed   atomic.Bool
	withdrawn   atomic.Bool
}

// Confirmed reports whether the synchronous standbys are known to have the commit.
func (r *Request) Confirmed() bool { return r.confirmed.Load() }

// Withdraw tells the Checker that the session has stopped waiting.
func (r *Request) Withdraw() { r.withdrawn.Store(true) }

// confirmIfCovered confirms the request if s proves it, and reports whether it did. s must have been
// queried after the request was made.
func (r *Request) confirmIfCovered(s flushLSNs) bool {
	if s.node != r.node {
		return false
	}
	if r.target == 0 {
		r.target = s.leader
	}
	if s.standbys < r.target {
		return false
	}
	r.confirmed.Store(true)
	r.onConfirmed()
	return true
}

// cancelledWait is how long a client that has sent a cancel request waits for proof.
const cancelledWait = time.Second

// WaitLimit returns how long a session waits for its request. A client that has cancelled wants an
// answer soon. Any other waits at least as long as it would for a missing leader.
func WaitLimit(cancelled bool, leaderWait time.Duration) time.Duration {
	if cancelled {
		return cancelledWait
	}
	return max(cancelledWait, leaderWait)
}
