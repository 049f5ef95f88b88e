package agent

import (
	"context"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
)

// A follower accepts no connections while a transaction with more than 64 subtransactions has been open since its last
// restartpoint. Only WAL from a leader ends that, and the proxies can neither check nor repoint the server meanwhile.

// replayLook is what the processes of a follower that accepts no connections show of its replay.
type replayLook struct {
	postmaster int
	segment    string // the WAL segment that it reads; "" if it streams, or if that is unknown
	idle       bool   // it waits neither for a disk nor for restore_command
}

func lookAtReplay(server serverState) replayLook {
	if !server.runsAsFollower() || server.ready || server.isRestoring || pgproc.IsStreaming(server.pid) {
		return replayLook{}
	}
	startup := pgproc.FindAuxiliary(server.pid, "startup")
	return replayLook{server.pid, pgproc.ParseSegment(pgproc.ReadTitle(startup)), isProcessIdle(startup)}
}

// walWait tells a server that waits for WAL from one whose recovery is slow.
type walWait struct {
	first replayLook // the first idle look at the current segment
	since time.Time
}

// update returns how long the server has made no progress since it was idle.
func (w *walWait) update(look replayLook, now time.Time) time.Duration {
	if look.postmaster != w.first.postmaster || !w.first.idle || look.segment == "" || look.segment != w.first.segment {
		w.first, w.since = look, now
	}
	return now.Sub(w.since)
}

// runWALWaitChecks sets state.awaitsWAL. It has its own goroutine, because a repair may be waiting for that server.
func (a *agent) runWALWaitChecks(ctx context.Context) {
	var wait walWait
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		awaits := wait.update(lookAtReplay(s.server), time.Now()) >= s.timeout
		if awaits && !s.awaitsWAL && !a.hasNoApplyDelay(ctx, s.timeout) { // a delayed standby rests with WAL left to replay
			awaits, wait = false, walWait{}
		}
		a.update(func(s *state) bool {
			was := s.awaitsWAL
			s.awaitsWAL = awaits
			return awaits != was
		})
		sleep(ctx, s.pollInterval(), nil)
	}
}

func (a *agent) hasNoApplyDelay(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	delay, err := a.newRejoin("").ReadSetting(ctx, "recovery_min_apply_delay")
	return err == nil && delay == "0"
}
