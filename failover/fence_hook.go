package failover

import (
	"context"
	"fmt"

	"github.com/lsnproxy/lsnproxy/topology"
)

// The fence hook may power off the former leader's host. It therefore runs only after the target is
// chosen: until then the former leader may return, or be needed for its WAL.

// FenceHook is the state of the fence hook on this coordinator, for the current target.
type FenceHook struct {
	Configured bool
	Running    bool
	Ended      topology.Instant // when the hook last ended; 0 if it has not
	Failure    string           // why its last run failed; "" if it succeeded
}

// planFenceHook returns the next Step for the fence hook, or false if the target may be promoted.
func (in *Input) planFenceHook(target *Node) (Step, bool) {
	c, hook := in.Decree.Change, in.FenceHook
	s := Step{Phase: Fence, Node: c.Old, Why: "waiting for the fence hook"}
	if hook.Failure != "" && in.RequireFence {
		s.Blocked, s.Why = true, fmt.Sprintf("the fence hook failed for %s, and failover.hooks.fence_required is set: %s", c.Old, hook.Failure)
	}
	old := in.nodeAt(c.Old)
	switch {
	case hook.Running:
		return s, true
	case !hook.Configured, c.Trigger != Failover, c.FenceHookDone:
		return Step{}, false
	case target.Address == c.Old, old != nil && old.isSameServer(target):
		return Step{}, false
	case s.Blocked && in.isTargetProvablyUnpromoted(target) && in.isOldLeaderBack():
		return in.restoreOldLeader(c.Old + " is reachable again, and the fence hook failed: " + hook.Failure), true
	case s.Blocked && in.Now.Since(hook.Ended) < in.Timeout:
		return s, true
	case hook.Ended == 0 && old != nil && old.Agent && !old.Guarded && in.Now < in.OldLeaderLease:
		s.Why = "waiting until its agent has written standby.signal, because the fence hook may reset the host"
		return s, true
	case s.Blocked, hook.Ended == 0:
		s.Do, s.To = RunFenceHook, target.Address
		return s, true
	}
	done := *c
	done.FenceHookDone = true
	return in.newLeaderRecordStep(Fence, "", in.Decree.Timeline, &done, "the fence hook has ended"), true
}

// fenceHookRun runs the fence hook in the background, so that the Runner keeps checking the nodes
// and sending reports. Only the Runner's main goroutine uses it.
type fenceHookRun struct {
	FenceHook
	epoch  uint64
	target string // the chosen node that the hook runs for; "" if the result is no longer wanted
	cancel context.CancelFunc
	result chan error // has capacity 1
}

// startFenceHook starts the hook for the former leader. Runner.Stop kills it and waits for it.
func (r *Runner) startFenceHook(in *Input, s Step) {
	ctx, cancel := context.WithCancel(r.ctx)
	result := make(chan error, 1)
	h := &r.fenceHook
	h.Running, h.epoch, h.target, h.cancel, h.result = true, in.Decree.Epoch, s.To, cancel, result
	event := r.newHookEvent(s, in)
	event.Hook, event.Why = "fence", in.Decree.Change.Why
	r.hooks.running.Go(func() {
		defer cancel()
		err := r.hooks.run(ctx, event)
		if err != nil {
			r.o.Log.Warn("hook failed", "hook", event.Hook, "node", event.Node, "error", err)
		}
		result <- err
	})
}

// pollFenceHook returns the state of the hook. It kills a hook that runs for an outdated choice, or
// on a proxy that is no longer the coordinator, because the former leader may be needed again.
func (r *Runner) pollFenceHook(d *Decree, coordinates bool) FenceHook {
	h := &r.fenceHook
	if h.Running {
		select {
		case err := <-h.result:
			h.FenceHook = FenceHook{Ended: topology.Now()}
			if err != nil {
				h.Failure = firstLine(err)
			}
		default:
		}
	}
	if !coordinates || d.Epoch != h.epoch || d.Change == nil || d.Change.Target != h.target || h.target == "" {
		if h.Running {
			h.cancel()
		}
		h.FenceHook, h.target = FenceHook{Running: h.Running}, ""
	}
	h.Configured = len(r.o.Hooks.Fence) > 0
	return h.FenceHook
}
