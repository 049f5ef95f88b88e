package failover

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/topology"
)

// A fallback hook replaces SQL that a node has refused. It runs in the background, at most one for a
// node, so that it delays no step but the next leader change.

// fallbackHookName returns the name of the hook that can replace the SQL of an action, or "".
func fallbackHookName(action Do) string {
	switch action {
	case PromoteNode:
		return "promote"
	case RepointNode:
		return "repoint"
	case ReadOnly:
		return "fence"
	default:
		return ""
	}
}

func (h *hookRunner) hasFallbackHook(action Do) bool {
	return fallbackHookName(action) != "" && len(h.command(fallbackHookName(action))) > 0
}

// ensureSlotBeforeHook fails while a repoint hook would leave its follower without a replication slot, because the step
// is not repeated after the hook. If the role may not create slots, that is left to the hook.
func (r *Runner) ensureSlotBeforeHook(ctx context.Context, n *Node, s Step) error {
	if s.Do != RepointNode || n.Slot == "" {
		return nil
	}
	err := r.withConn(ctx, s.To, func(conn *pgx.Conn) error { return ensureSlot(ctx, conn, n.Slot) })
	if pgops.IsPermissionDenied(err) {
		return nil
	}
	return err
}

// startFallbackHook starts the hook for a step whose SQL has failed. Only its timeout ends it, because it may be
// restarting the server. It counts as running until the node's state shows its outcome.
func (r *Runner) startFallbackHook(p *probe, in *Input, s Step, sqlErr error) {
	event := r.newHookEvent(s, in)
	event.Why = firstLine(sqlErr)
	if s.Do == PromoteNode { // a hook can take effect at any later time, even if it fails
		r.requests.Known = false
	}
	p.recordHookStart(event)
	r.hooks.running.Go(func() { // Runner.Stop waits for it
		if s.Do == PromoteNode {
			ctx, cancel := context.WithCancel(r.ctx)
			// The promotion may outlast the hook.
			defer time.AfterFunc(failedActionRetryDelay(s.Do, ""), cancel)
			r.hooks.running.Go(func() { // a failure only makes the promotion slower
				_ = r.withConn(ctx, s.Node, func(conn *pgx.Conn) error { return keepSummarizerAwake(ctx, conn) })
			})
		}
		err := r.hooks.run(context.Background(), event)
		if err != nil {
			err = fmt.Errorf("%w; hook %s also failed: %w", sqlErr, event.Hook, err)
			p.recordFailedAction(s.Do, firstLine(err))
			if s.Do == ReadOnly {
				p.recordFailedAction(RunFenceHook, firstLine(err))
			}
		}
		ctx, cancel := context.WithTimeout(r.ctx, r.o.Timeout)
		defer cancel()
		if err := r.awaitEffect(ctx, p, s, err); err != nil && r.ctx.Err() == nil {
			r.logFailedStep(s, err)
		}
		p.recordHookEnd(event, err)
		r.wakeMainLoop()
	})
}

// fallbackHookState is what this proxy's fallback hooks have done for one node.
type fallbackHookState struct {
	running string  // the name of the hook that runs, or ""
	trigger Trigger // that of the leader change that the running hook is part of, if any

	promoteFailedAt    topology.Instant // when the promote hook last failed, or 0
	promoteSucceededIn uint64           // the epoch in which it last succeeded, or 0
}

func (p *probe) recordHookStart(e Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.hook.running, p.mu.hook.trigger = e.Hook, e.Trigger
}

func (p *probe) recordHookEnd(e Event, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := &p.mu.hook
	h.running, h.trigger = "", ""
	switch {
	case e.Hook == "promote" && err == nil:
		h.promoteSucceededIn = e.Epoch
	case e.Hook == "promote":
		h.promoteFailedAt = topology.Now()
	}
}

func (in *Input) hasPromoteHookSucceeded(target *Node) bool {
	return target.hook.promoteSucceededIn != 0 && target.hook.promoteSucceededIn == in.Decree.Epoch
}

func (n *Node) hasRunningHook() bool { return n.hook.running != "" }

// planWaitForHook returns a Step while a hook runs. After a leader change it could stop the new leader, or point a
// follower at a former one, which looks like a deliberate cascade.
func (in *Input) planWaitForHook(phase Phase) (Step, bool) {
	i := slices.IndexFunc(in.Nodes, func(n Node) bool { return n.hasRunningHook() && !n.Dead })
	if i < 0 {
		return Step{}, false
	}
	n := &in.Nodes[i]
	return Step{Phase: phase, Node: n.Address, Why: fmt.Sprintf("the %s hook for %s is still running", n.hook.running, n.Address)}, true
}
