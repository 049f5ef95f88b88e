package session

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/token"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// defaultVisibilityTimeout is the default of Options.Overtake: how long a session waits for a
// commit that it saw on a follower to become visible on the leader. It bounds the delay caused by a
// hanging commit, such as one whose synchronous standby is gone.
const defaultVisibilityTimeout = time.Second

// ensureLeaderIsFreshForRead waits like AwaitLeader before a read on the leader. If the
// wait times out and a follower could run the read, it sets retry, so that a node is chosen again. After
// LeaderWait it fails the read, which would be stale on the leader.
func (s *session) ensureLeaderIsFreshForRead(b *request.Batch, r *routeDecision, t *readAttempts) (epoch uint64, retry bool, err error) {
	if t.followerRefused || s.policy.Current.Guarantees().Leader {
		epoch, err = s.token.AwaitLeader(&b.Class)
		return epoch, false, err
	}
	if epoch, err = s.token.RequireLeader(&b.Class); err != token.ErrNotVisibleOnLeader {
		return epoch, false, err
	}
	o := s.srv.options().tokenOptions()
	if t.visibilityWait += o.VisibilityTimeout; t.visibilityWait < o.LeaderWait {
		t.count-- // waiting is not an attempt
		return 0, true, nil
	}
	return 0, false, &wire.Error{
		Code: sqlstate.CannotConnectNow, Message: "no server can run this read without returning stale data",
		Detail: "A commit that a follower has shown is not visible on the leader yet, and no follower is up to date.",
		Hint:   "The leader may be waiting for a synchronous standby. Retry the statement.",
	}
}

// shouldPrefetchSnapshot reports whether to fetch the follower's snapshot together with a read,
// because the session is likely to use the leader next. That is assumed if the session last
// switched to the leader after the same number of follower reads.
func (s *session) shouldPrefetchSnapshot(class *route.Class) bool {
	return !s.held.OnLeader && !s.txn.IsOnServer() && s.token.TracksReads && sqltext.IsRead(class.Kind) && s.token.FollowerRead.IsNextReadLikelyLast() &&
		!s.srv.options().IgnorePositions
}
