package agent

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// A follower accepts no connections while a transaction with more than 64 subtransactions has been open since its last
// restartpoint. Only WAL from a leader ends that, and the proxies can neither check nor repoint the server meanwhile.

// replayLook is what the processes of a follower show of its replay. It is zero if the server streams.
type replayLook struct {
	startup int    // the startup process, which a crash of any other process replaces
	segment string // the WAL segment that it reads; "" if its title names none, as while it asks for a history file
	idle    bool   // it waits neither for a disk nor for restore_command
}

func lookAtReplay(server serverState) replayLook {
	if !server.runsAsFollower() || server.isRestoring || pgproc.IsStreaming(server.pid) {
		return replayLook{}
	}
	startup := pgproc.FindAuxiliary(server.pid, "startup")
	return replayLook{startup, pgproc.ParseSegment(pgproc.ReadTitle(startup)), isProcessIdle(startup)}
}

// walWait tells a server that waits for WAL from one whose recovery is slow.
type walWait struct {
	first replayLook // the first idle look at the current segment
	since time.Time
}

// update returns how long the server has made no progress since it was idle.
func (w *walWait) update(look replayLook, now time.Time) time.Duration {
	if look.startup != w.first.startup || !w.first.idle || w.first.segment == "" || look.segment != "" && look.segment != w.first.segment {
		w.first, w.since = look, now
	}
	return now.Sub(w.since)
}

// runWALWaitChecks sets state.awaitsWAL. It has its own goroutine, because a repair may be waiting for that server.
func (a *agent) runWALWaitChecks(ctx context.Context) {
	var wait walWait
	var accepting int // a startup process under which the server has not refused a login; that lasts
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		look := lookAtReplay(s.server)
		// A slow restore_command is never idle. It must not cause a rejoin, but a leader does not need it.
		look.idle = look.idle || s.resume != 0
		awaits := wait.update(look, time.Now()) >= s.timeout && look.startup != accepting
		switch {
		case !awaits || s.awaitsWAL:
		case s.server.ready && !a.isLoginTooEarly(ctx, s.timeout): // postmaster.pid still says "ready" after a backend's crash
			awaits, accepting = false, look.startup
		case !a.hasNoApplyDelay(ctx, s.timeout): // a delayed standby rests with WAL left to replay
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

// isLoginTooEarly reports whether the server says that it does not accept connections yet.
func (a *agent) isLoginTooEarly(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := a.connect(ctx, a.Node, "")
	if err == nil {
		pgops.CloseConn(conn)
	}
	refusal, refused := errors.AsType[*pgconn.PgError](err)
	return refused && refusal.Code == sqlstate.CannotConnectNow
}

func (a *agent) hasNoApplyDelay(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	delay, err := a.newRejoin("").ReadSetting(ctx, "recovery_min_apply_delay")
	return err == nil && delay == "0"
}
