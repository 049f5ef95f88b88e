package agent

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"
)

// resumeLeader starts the server as the leader of its timeline again, under the lease that came with
// the order. The server may be running as a follower, because of its guard.
func (r *repairer) resumeLeader(ctx context.Context, _ string) error {
	s := &r.situation
	if complete, err := r.newRejoin("").HasWALUpTo(ctx, s.guard.Timeline, s.order.Resume); err != nil {
		return err
	} else if !complete {
		return fmt.Errorf("it no longer has all the WAL that it wrote on timeline %d, up to %v", s.guard.Timeline, s.order.Resume)
	}
	r.observeServer()
	if now, _ := r.snapshot(); now.order.Resume == 0 || now.server.writable || !now.hasLease(time.Now()) {
		return errors.New("a failover has begun meanwhile")
	}
	err := r.restartAsLeader(ctx)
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
	if r.recoverInPlace(ctx) {
		return nil
	}
	if err := errors.Join(context.Cause(ctx), killServer(r.Data)); err != nil {
		return err
	}
	return r.start(ctx, "")
}

// recoverInPlace makes a postmaster that runs recovery begin that again, as it does when one of its
// processes crashes. It reports whether the server has become the leader. A new postmaster is only the
// second choice, because an error in the configuration files would keep it from starting.
func (r *repairer) recoverInPlace(ctx context.Context) bool {
	postmaster := readServerState(r.Data).pid
	guarded := findAuxiliaryProcess(postmaster, "startup") // only this one can have seen the guard
	for active := time.Now(); guarded != 0 && ctx.Err() == nil && isServerProcess(postmaster, r.Data); sleep(ctx, 20*time.Millisecond, nil) {
		if findAuxiliaryProcess(postmaster, "walwriter") != 0 {
			return true
		}
		startup := findAuxiliaryProcess(postmaster, "startup")
		// Until it has updated the control file, the postmaster would ignore another crash.
		if pid := findAuxiliaryProcess(postmaster, "background writer"); pid != 0 && startup == guarded && readControlFile(r.Data).state != controlInProduction {
			_ = syscall.Kill(pid, syscall.SIGQUIT) // it may have ended meanwhile
		}
		if startup != 0 && len(listChildren(startup)) == 0 {
			active = time.Now()
		} else if time.Since(active) > r.situation.timeout/3 {
			return false // restore_command hangs, or has made the recovery fail
		}
	}
	return false
}
