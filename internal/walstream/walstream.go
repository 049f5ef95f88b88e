// Package walstream streams the leader's physical WAL, decodes it, and passes the commits to a
// freshness.Tracker.
//
// The stream must be harmless to the leader. It uses no replication slot, so it retains no WAL. It
// never reports a flush position, so it cannot become a synchronous standby. It leaves WAL senders
// free for followers and base backups. No guarantee depends on it: while it is down, reads wait for
// all commits instead of those on their tables.
//
// Start runs the reconnection loop (walstream.go), which opens a connection to the current leader
// (connect.go) and decodes its messages (receive.go, pace.go). await.go lets readers wait for a
// position, and status.go explains why the stream is down.
package walstream

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/freshness"
	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Options configure a Stream.
type Options struct {
	Board *topology.Board
	Watch *lagwatch.Watcher
	Login func() backend.Login // returns the credentials of the monitoring role
	Log   *slog.Logger
}

// Stream is the replication connection to the current leader. It is safe for concurrent use.
type Stream struct {
	o       Options
	tracker freshness.Tracker
	waiters positionWaiters
	pace    pace
	limits  limits
	running sync.WaitGroup
	attempt sync.Mutex // held during each attempt to stream, so that Halt can wait for its end
	filter  atomic.Pointer[func(*wal.Commit)]

	received        atomic.Uint64 // the LSN up to which WAL has been passed to the decoder
	bytes, lagBytes atomic.Uint64
	starts          atomic.Uint64

	toggled chan struct{} // signaled when streaming is turned on or off
	mu      struct {
		sync.Mutex
		enabled bool
		cancel  context.CancelCauseFunc // ends the current attempt; may be nil
		status  Status
	}
}

// limits holds the values that are constant in production and that tests override.
type limits struct {
	senderTimeout time.Duration // wal_sender_timeout for this connection
	maxBehind     uint64        // bytes of WAL by which the stream may lag before it reconnects and skips them
	senderCheck   time.Duration // interval between checks that enough WAL senders are free
}

var defaultLimits = limits{senderTimeout: 4 * time.Second, maxBehind: 256 << 20, senderCheck: time.Minute}

// The shortest and the longest delay between connection attempts. The delay returns to the minimum
// after an attempt that lasted longer than stableAfter.
const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = 10 * time.Second
	stableAfter   = 5 * time.Second
)

// New returns a stream that is not enabled.
func New(o Options) *Stream {
	s := &Stream{o: o, toggled: make(chan struct{}, 1), limits: defaultLimits}
	s.pace.resume = make(chan struct{}, 1)
	s.mu.status = statusFromError(errDisabled, "")
	return s
}

// Tracker returns the tracker that the stream feeds.
func (s *Stream) Tracker() *freshness.Tracker { return &s.tracker }

// FilterCommits makes the stream pass each commit to filter, which may modify it, before the commit
// is recorded. It is only for tests that deliberately hide a write, to show that the resulting
// stale read would be detected.
func (s *Stream) FilterCommits(filter func(*wal.Commit)) { s.filter.Store(&filter) }

// Enable turns the stream on or off. If it is on and not connected, it tries again at once.
func (s *Stream) Enable(on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if on && !s.mu.enabled {
		s.mu.status = Status{State: Connecting}
	}
	s.mu.enabled = on
	if !on && s.mu.cancel != nil {
		s.mu.cancel(errDisabled)
	}
	select {
	case s.toggled <- struct{}{}:
	default:
	}
}

// Halt turns the stream off, and returns when it has stopped reporting commits. Enable turns it on
// again.
func (s *Stream) Halt() {
	s.Enable(false)
	s.attempt.Lock()
	defer s.attempt.Unlock()
}

// Decoded returns a position up to which every commit has been recorded. It is zero while the stream is not
// connected to the leader of the current timeline.
func (s *Stream) Decoded() lsn.Position {
	if at := s.tracker.Decoded(); at.Timeline == s.o.Board.View().History.Timeline {
		return at
	}
	return lsn.Position{}
}

// Start keeps the stream connected, in the background, until ctx ends.
func (s *Stream) Start(ctx context.Context) { s.running.Go(func() { s.run(ctx) }) }

// Wait blocks until the stream's goroutine has stopped, which happens after the context passed to
// Start has ended.
func (s *Stream) Wait() { s.running.Wait() }

func (s *Stream) run(ctx context.Context) {
	for retry := minRetryDelay; ctx.Err() == nil; {
		target, began := currentStreamTarget(s.o.Board.View()), time.Now()
		err := s.streamFromLeader(ctx, target)
		if ctx.Err() != nil {
			return
		}
		s.setStatus(statusFromError(err, s.o.Login().User))
		if time.Since(began) > stableAfter || errors.Is(err, errLeaderChanged) {
			retry = minRetryDelay
		}
		var timeout <-chan time.Time
		if !errors.Is(err, errDisabled) && !errors.Is(err, errNoLeader) && !errors.Is(err, errNoFollower) {
			timeout, retry = time.After(retry), min(2*retry, maxRetryDelay)
		}
		changed := make(chan struct{})
		wait := s.onLeaderChange(target, func() { close(changed) })
		select {
		case <-ctx.Done():
		case <-timeout:
		case <-s.toggled:
			retry = minRetryDelay
		case <-changed:
			retry = minRetryDelay
		}
		if wait.Cancel(); errors.Is(err, errNoFollower) {
			s.awaitDistinctNodes(ctx)
		}
	}
}

// awaitDistinctNodes waits, for up to a minute, while two nodes may be the same server. This
// happens when a host name gets a second address: for a while, the leader is still known by the
// name alone. If the stream connected by that name and reached the other server, all connections to
// the leader would be closed.
func (s *Stream) awaitDistinctNodes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	unsettled := func(n topology.Node) bool { return n.State == topology.Unknown || n.State == topology.Duplicate }
	distinct := func(v *topology.View) bool { return !slices.ContainsFunc(v.Nodes, unsettled) }
	defer s.o.Watch.Await(lagwatch.Need{Node: -1}, distinct, cancel).Cancel()
	<-ctx.Done()
}

// streamTarget identifies the server to stream from. The stream ends when any field changes.
type streamTarget struct {
	node        int
	run         int64
	timeline    uint32 // its ID in the View
	number      uint32 // PostgreSQL's number for it
	hasFollower bool
}

func currentStreamTarget(v *topology.View) streamTarget {
	if v.Leader == topology.NoLeader {
		return streamTarget{node: topology.NoLeader}
	}
	return streamTarget{v.Leader, v.Nodes[v.Leader].Run, v.History.Timeline, v.TimelineNumber(v.History.Timeline), v.Servers() > 1}
}

func (s *Stream) onLeaderChange(current streamTarget, changed func()) *lagwatch.Wait {
	return s.o.Watch.Await(lagwatch.Need{Node: -1}, func(v *topology.View) bool { return currentStreamTarget(v) != current }, changed)
}

// streamFromLeader streams from one leader for as long as it can, and returns why it stopped.
func (s *Stream) streamFromLeader(ctx context.Context, target streamTarget) error {
	s.attempt.Lock()
	defer s.attempt.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.mu.Lock()
	enabled := s.mu.enabled
	s.mu.cancel = cancel
	s.mu.Unlock()
	switch {
	case !enabled:
		return errDisabled
	case target.node == topology.NoLeader:
		return errNoLeader
	case !target.hasFollower:
		return errNoFollower
	}
	defer s.onLeaderChange(target, func() { cancel(errLeaderChanged) }).Cancel()

	c, err := s.connect(ctx, target)
	if err == nil {
		var checker sync.WaitGroup
		checker.Go(func() { cancel(s.watchSpareWALSenders(ctx, target, c.PID)) })
		err = s.receiveWAL(ctx, c)
		c.close()
		cancel(err)
		checker.Wait()
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
