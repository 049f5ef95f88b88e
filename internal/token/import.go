package token

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// leaseRetryDelay is the interval at which an import checks for a write lease.
const leaseRetryDelay = 10 * time.Millisecond

// Covers reports whether the session's token covers the given one, or what a failover has left of it.
func (t *Tracker) Covers(text string) bool {
	given, err := lsn.ParseToken(strings.TrimSpace(text))
	v := t.shared.Board.View()
	return err == nil && given.System == v.System && v.History.Covers(t.Memory.Token(), v.Kept(given.Position))
}

// Import validates a token from the client, and makes the session's later reads see the writes
// that the token covers.
func (t *Tracker) Import(text string) error {
	reject := func(hint, format string, args ...any) error {
		t.shared.Counters.TokensRefused.Add(1)
		return &wire.Error{
			Code: sqlstate.InvalidParameterValue, Message: fmt.Sprintf("invalid value for parameter \"lsnproxy.token\": \"%s\"", text),
			Detail: fmt.Sprintf(format, args...), Hint: hint,
		}
	}
	given, err := lsn.ParseToken(strings.TrimSpace(text))
	if err != nil {
		return reject("Use a value returned by SHOW lsnproxy.token.", "%v.", err)
	}
	if given == (lsn.Token{}) {
		return nil
	}
	v := t.shared.Board.View()
	for deadline := wait.After(t.session.Options().LeaderWait); !anyNodeReachedToken(v, given); v = t.shared.Board.View() {
		leader, ok := t.awaitLeaderPosition(deadline)
		mayWait := !wait.HasPassed(deadline) && !t.session.Waiter().Cancelled && !t.session.MustStop()
		if !ok && mayWait && t.session.Waiter().Sleep(leaseRetryDelay) {
			continue // a new leader's first health check can come before the write lease
		}
		if t.session.IsFormerSystem(given.System) { // token from the cluster before a cutover: the new leader has its writes, so use the leader's position
			given = t.shared.Board.View().Token(leader)
		}
		if v = t.shared.Board.View(); ok {
			given.Timeline = v.TimelineOfToken(given.Timeline, topology.Now())
		}
		switch {
		case v.System != 0 && given.System != v.System:
			return reject("A token is valid only for the database system that issued it. Continue without the token.",
				"The token belongs to database system %d, but this is database system %d.", given.System, v.System)
		case !ok && t.session.Waiter().Cancelled:
			return clienterr.ErrCanceled
		case !ok:
			return &wire.Error{
				Code: sqlstate.CannotConnectNow, Message: "cannot validate the token because no leader is available",
				Hint: "Try again in a moment. Without the token, the statement may not see the writes that the token covers.",
			}
		case given.Timeline < v.History.Timeline && !v.History.Contains(given.Position):
			t.shared.Counters.LostWrites.Add(1)
			t.Memory.ImportToken(v, v.Kept(given.Position))
			t.Memory.ScheduleTokenReport() // the client's token covers a lost write, so send a new one
			return lostWriteError(given.Position)
		case !v.History.Covers(leader, given.Position):
			return reject("The servers may have been restored from a backup after the token was issued. Continue without the token.", "The token is ahead of the leader, which is at %v.", leader)
		}
		break
	}
	t.shared.Counters.TokensImported.Add(1)
	t.Memory.ImportToken(v, given.Position)
	return nil
}

// anyNodeReachedToken reports whether a usable node is known to have reached the token's position.
func anyNodeReachedToken(v *topology.View, t lsn.Token) bool {
	return t.System == v.System && slices.ContainsFunc(v.Nodes, func(n topology.Node) bool {
		return n.State == topology.Usable && v.History.Covers(n.Position, t.Position)
	})
}

// awaitLeaderPosition returns the leader's position from a health check that begins now. It returns false if there is none by the
// deadline, or if the proxy has no write lease, so that other proxies may have a new leader.
func (t *Tracker) awaitLeaderPosition(deadline topology.Instant) (lsn.Position, bool) {
	now := topology.Now()
	t.session.Waiter().ForPlan(readplan.WaitForLeader(now, deadline))
	v := t.shared.Board.View()
	if _, sampled := memory.LeaderPositionSince(v, now); !sampled {
		return lsn.Position{}, false
	}
	if !t.session.HasWriteLease(v.Leader) {
		return lsn.Position{}, false
	}
	return v.Nodes[v.Leader].Position, true
}
