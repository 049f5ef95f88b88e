package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// CommitCause says why a leader that answers health checks does not commit.
type CommitCause string

// The values of CommitCause.
const (
	CauseCrashes  CommitCause = "crashes"   // the server crashes and recovers repeatedly
	CauseWALFlush CommitCause = "wal_flush" // processes wait to write WAL, and the flush LSN does not advance
	CauseStandbys CommitCause = "standbys"  // too few synchronous standbys confirm WAL
	CauseReplay   CommitCause = "replay"    // synchronous_commit is remote_apply, and the standbys do not replay
	CauseReadOnly CommitCause = "read_only" // default_transaction_read_only is on for the whole server
	CauseSlow     CommitCause = "slow"      // commits wait long for standbys, but there is progress
)

// CommitProblem describes a leader that answers health checks but commits slowly or not at all. The
// zero value means that there is no problem.
type CommitProblem struct {
	Cause       CommitCause
	For         time.Duration // how long the problem has been observed
	Why, Remedy string
}

// BlocksWrites reports whether commits have stopped, as opposed to being slow.
func (p CommitProblem) BlocksWrites() bool { return p.Cause != "" && p.Cause != CauseSlow }

// commitSample is one observation of a leader's ability to commit. Taking it writes no WAL.
type commitSample struct {
	at                topology.Instant
	inserted, flushed lsn.LSN
	readOnly          bool
	level             string // synchronous_commit
	names             string // synchronous_standby_names; "" if the role may not see the standbys
	// The flush and replay LSNs of the standbys that are currently synchronous.
	standbyFlushed, standbyReplayed []lsn.LSN

	// These fields are read only if commitTracker.needsWaiters asks for them.
	walWaiters  int      // processes that write WAL or wait to do so
	syncWaiters []string // identifies each commit that waits for a standby, oldest first

	// The start times of the postmaster and of the checkpointer, in Unix microseconds. After a crash,
	// the postmaster starts a new checkpointer. They are read once for each connection, and are 0 in
	// later samples.
	postmasterStart, checkpointerStart int64
}

// confirmedLSNs returns the LSNs up to which enough standbys have flushed and replayed WAL, and the
// number of standbys that each commit needs. The LSNs are 0 if there are too few standbys.
func (s *commitSample) confirmedLSNs() (flushed, replayed lsn.LSN, needed int) {
	rule, ok := parseSyncStandbyNames(s.names)
	if !ok {
		return 0, 0, 0
	}
	nthHighest := func(all []lsn.LSN) lsn.LSN {
		if len(all) < rule.count {
			return 0
		}
		return slices.Sorted(slices.Values(all))[len(all)-rule.count]
	}
	return nthHighest(s.standbyFlushed), nthHighest(s.standbyReplayed), rule.count
}

// A server counts as crashing repeatedly after crashLoopCount crashes within crashLoopTimeouts times
// the failover timeout.
const (
	crashLoopCount    = 3
	crashLoopTimeouts = 20
)

// commitTracker derives a CommitProblem from successive samples of one server. It looks only at
// LSNs and at waits for WAL or standbys, so neither an idle server nor a wait for a lock is a
// problem.
type commitTracker struct {
	timeout time.Duration // the failover timeout
	last    commitSample

	// The time since which each condition has held without progress; 0 if it does not hold.
	walStuck, unconfirmed, unreplayed, readOnly topology.Instant

	// The tracker follows one waiting commit at a time, to measure how long commits wait.
	watched      string
	watchedSince topology.Instant
	previousWait time.Duration // how long the previous watched commit waited

	postmasterStart, checkpointerStart int64
	crashes                            []topology.Instant // the latest crashLoopCount crashes, oldest first
	crashingSince                      topology.Instant
}

// needsWaiters reports whether the LSNs in s leave open that commits are waiting. Only then is
// pg_stat_activity read, which is expensive on a server with many connections.
func (t *commitTracker) needsWaiters(s *commitSample) bool {
	flushed, replayed, needed := s.confirmedLSNs()
	return s.flushed == t.last.flushed && s.inserted > s.flushed || needed > 0 && min(flushed, replayed) < t.last.flushed
}

// addSample updates the tracker with the next sample.
func (t *commitTracker) addSample(s commitSample) {
	t.countCrash(&s)
	if s.at.Since(t.last.at) > t.timeout {
		// Commits may have worked while there were no samples.
		t.walStuck, t.unconfirmed, t.unreplayed, t.readOnly, t.watched, t.previousWait = 0, 0, 0, 0, "", 0
	}
	update := func(since *topology.Instant, holds, progressed bool) {
		switch {
		case !holds:
			*since = 0
		case *since == 0 || progressed:
			*since = s.at
		}
	}
	flushed, replayed, needed := s.confirmedLSNs()
	flushedBefore, replayedBefore, _ := t.last.confirmedLSNs()
	waiting := len(s.syncWaiters) > 0
	waitsByDefault := s.level != "off" && s.level != "local"
	update(&t.walStuck, s.walWaiters > 0, s.flushed != t.last.flushed)
	update(&t.unconfirmed, needed > 0 && flushed < s.flushed && (waiting || waitsByDefault), flushed > flushedBefore)
	update(&t.unreplayed, waiting && s.level == "remote_apply", replayed > replayedBefore)
	update(&t.readOnly, s.readOnly, false)
	switch {
	case !waiting:
		t.watched, t.previousWait = "", 0
	case !slices.Contains(s.syncWaiters, t.watched):
		if t.watched != "" {
			t.previousWait = t.last.at.Since(t.watchedSince)
		}
		t.watched, t.watchedSince = s.syncWaiters[len(s.syncWaiters)-1], s.at
	}
	t.last = s
}

// countCrash records a crash if the server has a new checkpointer under the same postmaster. A
// restart by an operator is not a crash.
func (t *commitTracker) countCrash(s *commitSample) {
	if s.checkpointerStart == 0 {
		return
	}
	if s.postmasterStart == t.postmasterStart && s.checkpointerStart != t.checkpointerStart {
		wasCrashing := t.isCrashing(s.at)
		t.crashes = append(t.crashes[max(0, len(t.crashes)+1-crashLoopCount):], s.at)
		if !wasCrashing {
			t.crashingSince = t.crashes[0]
		}
	}
	t.postmasterStart, t.checkpointerStart = s.postmasterStart, s.checkpointerStart
}

// isCrashing reports whether the server has crashed repeatedly, and has not stayed up for twice the
// timeout since.
func (t *commitTracker) isCrashing(now topology.Instant) bool {
	if len(t.crashes) < crashLoopCount {
		return false
	}
	latest := t.crashes[crashLoopCount-1]
	return latest.Since(t.crashes[0]) <= crashLoopTimeouts*t.timeout && now.Since(latest) <= 2*t.timeout
}

// currentProblem returns the most serious problem that has lasted long enough to be reported.
func (t *commitTracker) currentProblem(now topology.Instant) CommitProblem {
	if t.isCrashing(now) {
		return CommitProblem{
			CauseCrashes, now.Since(t.crashingSince),
			fmt.Sprintf("it has crashed %d times within %v", crashLoopCount, t.crashes[crashLoopCount-1].Since(t.crashes[0]).Round(time.Second)),
			"check the server's log, its free disk space and its memory",
		}
	}
	s := &t.last
	if s.at == 0 || now.Since(s.at) > t.timeout {
		return CommitProblem{} // the server is unreachable, or is no longer a leader
	}
	// A long failover timeout delays a failover, but not the report.
	reportAfter := min(t.timeout, DefaultTimeout)
	hasLasted := func(since topology.Instant) bool { return since != 0 && s.at.Since(since) >= reportAfter }
	switch {
	case hasLasted(t.walStuck):
		return CommitProblem{
			CauseWALFlush, s.at.Since(t.walStuck), fmt.Sprintf("its WAL flush is stuck at %v", s.flushed),
			"check the disk that holds pg_wal, and look for suspended server processes",
		}
	case hasLasted(t.unconfirmed):
		why := fmt.Sprintf("its synchronous standbys do not confirm WAL (synchronous_standby_names is %s)", s.names)
		if _, _, needed := s.confirmedLSNs(); len(s.standbyFlushed) < needed {
			why = fmt.Sprintf("it has %d of the %d synchronous standbys that it needs (synchronous_standby_names is %s)", len(s.standbyFlushed), needed, s.names)
		}
		return CommitProblem{CauseStandbys, s.at.Since(t.unconfirmed), why, "bring the standbys back, and check their logs and their network path to the leader"}
	case hasLasted(t.unreplayed):
		return CommitProblem{
			CauseReplay, s.at.Since(t.unreplayed), "synchronous_commit is remote_apply, and its synchronous standbys do not replay WAL",
			"look for paused replay, recovery conflicts and recovery_min_apply_delay on the standbys",
		}
	case hasLasted(t.readOnly):
		return CommitProblem{
			CauseReadOnly, s.at.Since(t.readOnly), "default_transaction_read_only is on",
			"if this is not intended, turn the setting off and reload the server's configuration",
		}
	}
	if wait := max(t.previousWait, s.at.Since(t.watchedSince)); t.watched != "" && wait >= reportAfter {
		return CommitProblem{
			CauseSlow, wait, fmt.Sprintf("commits wait %v or more for synchronous standbys", wait.Round(time.Second)),
			"check the replication lag of the synchronous standbys",
		}
	}
	return CommitProblem{}
}
