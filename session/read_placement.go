package session

import (
	"sync/atomic"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/outbound"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/token"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Package readplan decides where and when a read runs. This file describes the session's reads to it, and carries out
// its decisions.

// sharedConsistency is the knowledge about the leader's commits that all sessions share. It is safe for concurrent use.
type sharedConsistency struct {
	reads           readplan.Shared
	tokens          token.Shared
	isolationLevels isolationCache

	// when awaitStreamForCheck last timed out, as topology.Instant
	readCheckTimedOutAt, commitCheckTimedOutAt atomic.Int64
}

// describeRead returns a read of any table by this session, under the current policy.
func (s *session) describeRead() readplan.Read {
	s.cluster = clusterFacts{s.srv, s.db, s.reuse.CatalogID}
	return readplan.Read{
		Shared: &s.srv.reads, Cluster: &s.cluster, Pools: (*sessionPools)(s), Options: s.srv.options().readOptions(),
		Memory: &s.token.Memory, Affinity: &s.affinity, Policy: s.policy.Current,
		MayWriteLater: s.txn.MayWriteLater(), FollowersOnly: s.readOnly, NoCatalog: s.db.Catalog() == nil, Conflicted: s.req.Conflicted,
	}
}

func (o *Options) readOptions() readplan.Options {
	return readplan.Options{Nearest: o.Nearest, Return: o.Return, LeaderWait: o.LeaderWait}
}

// chooseNodeForAttempt chooses the node for one attempt of a batch that will acquire a connection. If it is nil or not a read,
// it may begin a transaction, which may read any table. The caller must still confirm the position on that connection.
func (s *session) chooseNodeForAttempt(b *request.Batch, t *readAttempts) (routeDecision, error) {
	read := s.describeRead()
	read.Acquires, read.Tried, read.Refused, read.Discarded = true, t.failedNodes, t.followerRefused, t.discarded
	if b != nil && sqltext.IsRead(b.Class.Kind) {
		read.Tables, read.OneStatement = s.req.TablesRead(b), true
	}
	r, err := s.chooseNode(&read)
	if err == nil {
		s.token.TracksReads = readplan.IsMonotonic(s.policy.Current, r.onLeader, r.why)
	}
	return r, err
}

// chooseNode plans a read and waits as the plan says.
func (s *session) chooseNode(read *readplan.Read) (routeDecision, error) {
	if q := &s.checkout.Options; q.PlaceAgain {
		q.PlaceAgain = false
		s.plan.Requeue(read, topology.Now())
	} else {
		*q = checkout.Options{}
		s.plan.Start(read, topology.Now())
	}
	for {
		v := s.srv.board.View()
		if err := s.reportLostWrite(s.token.CheckForLoss(v)); err != nil { // the leader may have changed during a wait
			return routeDecision{}, err
		}
		if d := s.plan.Next(v, topology.Now()); d.Action != readplan.Await {
			return s.applyDecision(v, &d)
		}
		if s.awaitPlan(); s.waiter.Cancelled {
			return routeDecision{}, errCancelled
		}
	}
}

// awaitPlan waits for what the current read's plan needs.
func (s *session) awaitPlan() {
	switch w := s.plan.Wait(); w.Kind {
	case readplan.ForLastAccess:
		s.token.Resolve(max(1, w.Until))
	case readplan.ForFollower:
		start := topology.Now()
		if !s.waiter.ForPlan(w) {
			s.loopState.counts.FollowerWaitTimeouts++
		}
		s.loopState.counts.FollowerWaits.Observe(topology.Now().Since(start))
	default:
		s.waiter.ForPlan(w)
	}
}

// applyDecision counts a plan's final decision, and returns its node or its error. It may wait for a leader.
func (s *session) applyDecision(v *topology.View, d *readplan.Decision) (r routeDecision, err error) {
	if d.FellBack {
		s.loopState.counts.Fallbacks[d.Fallback][d.FallbackWhy]++
	}
	r = routeDecision{node: d.Node, why: d.Why, level: s.policy.Current.Level, soleProxy: d.FromKnownCommits, requiredPos: d.Required, waited: d.Waited, view: v}
	switch d.Action {
	case readplan.RunOnFollower:
	case readplan.FailNoFollower:
		err = errNoFollower
	case readplan.FailForLevel:
		err = &wire.Error{
			Code: sqlstate.NoFollower, Message: "no follower can serve this read at level " + s.policy.Current.Level.String(),
			Detail: "Reason: " + d.Why.String() + ".",
			Hint:   "Increase lsnproxy.wait, choose another lsnproxy.consistency, or set lsnproxy.fallback to leader.",
		}
	default:
		r.node, err = s.checkout.AwaitLeader(wait.After(s.srv.options().LeaderWait))
		r.onLeader, r.view = true, s.srv.board.View()
	}
	return r, err
}

// describeConn describes a connection to a follower for package readplan.
func describeConn(c *backend.Conn) readplan.Conn {
	return readplan.Conn{Node: c.Node, Opened: c.Opened, Floor: c.Floor}
}

// verifyReplayLSN reports whether the follower of the held connection has replayed the read's required position, and
// queries the follower if necessary. If the result is false, the session no longer holds the connection.
func (s *session) verifyReplayLSN(r *routeDecision) bool {
	if s.srv.options().IgnorePositions {
		return true
	}
	conn := s.held.Conn
	timeline := s.srv.board.View().Nodes[conn.Node].Position.Timeline
	if s.followerMayHaveRestarted() {
		if !s.token.Resolve(wait.After(s.policy.Current.Budget())) || s.token.Memory.HasUnreportedLoss() {
			s.releaseConn()
			return false
		}
		r.requiredPos = lsn.Later(r.requiredPos, s.token.Memory.Token())
	}
	if s.isReplayConfirmed(r) {
		return true
	}
	s.srv.counters.ReplayChecks.Add(1)
	at, err := s.queryReplayLSN()
	if err != nil {
		return false // the connection was lost; the read is retried on another node
	}
	if conn.Floor = (lsn.Position{Timeline: timeline, LSN: at}); at != 0 && s.srv.board.View().History.Covers(conn.Floor, r.requiredPos) {
		return true
	}
	s.srv.counters.ReplayChecksFailed.Add(1)
	s.releaseConn()
	return false
}

func (s *session) followerMayHaveRestarted() bool {
	return s.token.TracksReads && readplan.MayHaveRestarted(s.srv.board.View(), describeConn(s.held.Conn), &s.token.Memory)
}

// isReplayConfirmed reports whether the follower of the held connection is known to have replayed what a read requires.
func (s *session) isReplayConfirmed(r *routeDecision) bool {
	return readplan.ConnHasReplayed(s.srv.board.View(), describeConn(s.held.Conn), r.requiredPos)
}

// queryReplayLSN queries the replay LSN on the held connection, leaving the current batch unsent.
// It discards the connection on error.
func (s *session) queryReplayLSN() (lsn.LSN, error) {
	var at lsn.LSN
	err := s.relay.RunSilentQueries(func() (err error) {
		at, err = s.relay.QueryLSN(outbound.ReplayLSN)
		return err
	})
	if err != nil {
		s.discardConn()
	}
	return at, err
}
