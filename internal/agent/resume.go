package agent

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// errResumeWithdrawn is no failed attempt, because the server is unchanged, and the coordinator may allow it again.
var errResumeWithdrawn = errors.New("the coordinator no longer allows it")

// resumeLeader starts the server as the leader of its timeline again, under the lease that came with
// the order. The server may be running as a follower, because of its guard.
func (r *repairer) resumeLeader(ctx context.Context, _ string) error {
	s := &r.situation
	job := r.newRejoin("")
	job.LedTimeline = s.guard.Led
	if err := job.CheckCrashRecovery(ctx); errors.Is(err, rejoiner.ErrWouldDamage) && !readServerState(r.Data).writable {
		return errors.Join(err, killServer(r.Data)) // a postmaster may have begun the recovery, and a restartpoint would hide that from the rejoin
	} else if err != nil {
		return err
	}
	complete, err := job.HasWALUpTo(ctx, s.guard.Timeline, s.order.Resume)
	r.observeServer()
	switch now, _ := r.snapshot(); {
	case now.order.Resume == 0:
		return errResumeWithdrawn
	case now.server.writable || !now.hasLease(time.Now()): // a promotion renames the last segment
		return errors.New("a failover has begun meanwhile")
	case err != nil:
		return err
	case !complete:
		return fmt.Errorf("it no longer has all the WAL that it wrote on timeline %d, up to %v", s.guard.Timeline, s.order.Resume)
	}
	err = r.restartAsLeader(ctx)
	if err != nil && !readServerState(r.Data).writable { // the fence deals with a writable one
		was := s.state
		was.server.timeline = s.guard.Timeline
		err = errors.Join(err, killServer(r.Data), r.writeGuard(&was))
	}
	return err
}

// restartAsLeader removes the guard, and makes the server recover without it.
func (r *repairer) restartAsLeader(ctx context.Context) error {
	if err := removeStandbySignal(r.Data); err != nil {
		return err
	}
	if leads, err := r.recoverInPlace(ctx); leads || err != nil {
		return err
	}
	if err := errors.Join(context.Cause(ctx), killServer(r.Data)); err != nil {
		return err
	}
	return r.start(ctx, "")
}

// recoverInPlace waits for a postmaster that runs recovery, and reports whether it has become the leader.
// If that recovery has seen the guard, it makes it begin again, as after the crash of any process. A new
// postmaster is only the second choice, because an error in the configuration would keep it from starting.
func (r *repairer) recoverInPlace(ctx context.Context) (leads bool, err error) {
	server := readServerState(r.Data)
	postmaster := server.pid
	first, crashed := pgproc.FindAuxiliary(postmaster, "startup"), false // only this one can have seen the guard
	for active := time.Now(); first != 0 && ctx.Err() == nil && server.dir.isServerProcess(postmaster); sleep(ctx, 20*time.Millisecond, nil) {
		if pgproc.FindAuxiliary(postmaster, "walwriter") != 0 {
			return true, nil
		}
		if now, _ := r.snapshot(); !now.hasLease(time.Now()) { // until redo begins, the fence takes the server for a follower
			return false, errors.New("its lease has ended")
		}
		startup, writer := pgproc.FindAuxiliary(postmaster, "startup"), pgproc.FindAuxiliary(postmaster, "background writer")
		// This state shows that the guard was seen, and that redo has begun. Before that, the postmaster
		// would ignore the crash, and keep the dead process's entries in shared memory.
		if !crashed && startup == first && writer != 0 && readControlFile(r.Data).state == controlInArchiveRecovery {
			crashed = syscall.Kill(writer, syscall.SIGQUIT) == nil
		}
		if startup != 0 && len(pgproc.ListChildren(startup)) == 0 && !(crashed && startup == first) {
			active = time.Now()
		} else if time.Since(active) > r.situation.timeout/3 {
			return false, nil // restore_command hangs, has made the recovery fail, or has hidden the crash from it
		}
	}
	return false, nil
}
