package session

import (
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A transaction fails if a table that it has read without keeping the lock is rewritten before it ends (txn.Txn.FindConflict).
// The WAL stream shows such commits a moment after they have happened. So the check that counts is the one before COMMIT: it asks
// the leader for its latest commit, and waits until the stream has reached that. Earlier checks only report the error sooner.

const (
	// commitCheckTimeout limits those two waits together. After a timeout the stream counts as missing for checkBackoff,
	// so that a stream that cannot keep up does not delay every commit.
	commitCheckTimeout = time.Second
	checkBackoff       = 5 * time.Second
	// readCheckTimeout limits the wait for the stream before a read, which needs only the commits that the proxy knows of.
	readCheckTimeout = 20 * time.Millisecond
	// keepLocksFor is how long reads of unknown tables are not optimistic after one has failed for a rewrite of any table.
	// Otherwise a job that truncates or refreshes some table would make them fail every time.
	keepLocksFor = time.Hour
)

var errTableRewritten = &wire.Error{
	Code: sqlstate.SerializationFailure, Message: "could not serialize access due to a concurrent rewrite of a table",
	Detail: "A table that the transaction may have read has since been rewritten, truncated, dropped, or written under an exclusive lock.",
	Hint:   "Retry the transaction. With lsnproxy.optimistic = off, such a command waits for it instead.",
}

// checkForRewrites returns errTableRewritten if the batch must not run because of a rewrite.
func (s *session) checkForRewrites(b *request.Batch) error {
	if !s.txn.HasUnlockedTables() || !s.req.HasExecute && b.Complete || !s.db.Freshness().DetectsRewrites() {
		return nil
	}
	class, first, mayWrite := &b.Class, s.req.FirstStatementKind(b), !s.txn.Record().Modes().ReadOnly
	switch {
	case class.Savepoint != route.SavepointNone:
		if !mayWrite || b.Complete && !s.req.MayExecuteEarlierPortal() { // otherwise a COMMIT may follow, which nothing else would check
			return nil
		}
		s.awaitStreamForCheck(commitCheckTimeout, true)
	case s.txn.Status() == wire.Failed && (!class.Multi || first == route.Commit), first == route.Rollback:
		return nil
	case first == route.Commit && (s.txn.IsDeferred() || !mayWrite): // it has only read, and all of that before any rewrite that is not yet known
		return nil
	case mayWrite && (txn.MayCommit(class) || !b.Complete):
		s.awaitStreamForCheck(commitCheckTimeout, true)
	case s.txn.IsDeferred() && sqltext.IsRead(class.Kind):
		s.awaitStreamForCheck(readCheckTimeout, false)
	}
	switch s.txn.FindConflict(s.db.Freshness()) {
	case txn.NoConflict:
		return nil
	case txn.PossibleConflict:
		s.db.possibleConflictAt.Store(int64(topology.Now()))
	}
	if first == route.Commit && s.held.Conn != nil {
		return s.failCommit(b, errTableRewritten)
	}
	return errTableRewritten
}

// awaitStreamForCheck waits until the WAL stream has the latest commit that the proxy knows of, or that the leader reports.
func (s *session) awaitStreamForCheck(timeout time.Duration, askLeader bool) {
	timedOutAt := &s.srv.readCheckTimedOutAt
	if askLeader {
		timedOutAt = &s.srv.commitCheckTimedOutAt
	}
	now := topology.Now()
	if last := topology.Instant(timedOutAt.Load()); last != 0 && now.Since(last) < checkBackoff {
		return
	}
	until, w := now+topology.Instant(timeout), &s.waiter
	inTime := !askLeader || w.ForPlan(readplan.WaitForLeader(now, until))
	if need, decoded := s.latestKnownCommit(), s.srv.stream.Decoded(); inTime && decoded.Timeline == need.Timeline && decoded.LSN < need.LSN {
		inTime = w.ForStream(lagwatch.Need{Node: noNode, Position: need, Flush: true}, until)
	}
	if !inTime && !s.waiter.Cancelled {
		timedOutAt.Store(int64(topology.Now()))
	}
}

// latestKnownCommit returns the position of the latest commit that the proxy knows of.
func (s *session) latestKnownCommit() lsn.Position {
	return s.srv.reads.LatestKnownCommit(s.srv.board.View(), s.srv.stream.Decoded())
}

// shouldKeepLocks reports whether a read of a deferred transaction should begin it on a server; see keepLocksFor.
func (s *session) shouldKeepLocks(b *request.Batch) bool {
	last := topology.Instant(s.db.possibleConflictAt.Load())
	if last == 0 || topology.Now().Since(last) > keepLocksFor {
		return false
	}
	tables := s.req.TablesRead(b)
	return !tables.Known || slices.ContainsFunc(tables.Keys[:tables.Count], s.db.Freshness().MayReadAnyTable)
}
