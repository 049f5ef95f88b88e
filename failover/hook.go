package failover

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Hooks are external commands that receive an Event as JSON on standard input. The promote, repoint
// and fence hooks run as a fallback when a node refuses the corresponding SQL, and must succeed.
// A failover also runs the fence hook, and waits for it, before it promotes another server. The
// suspect and rejoin hooks run in the background, as notifications. An empty command is not run.
type Hooks struct {
	Suspect, Fence, Promote, Repoint, Rejoin []string
}

// Event is the input of a hook.
type Event struct {
	Hook      string  `json:"hook"`
	Node      string  `json:"node,omitempty"`   // the node that the event concerns
	Leader    string  `json:"leader,omitempty"` // the leader that the affected node should follow
	OldLeader string  `json:"old_leader,omitempty"`
	Timeline  uint32  `json:"timeline"` // the timeline in the current leader record
	Epoch     uint64  `json:"epoch"`
	Trigger   Trigger `json:"trigger,omitempty"`
	Why       string  `json:"why"`
}

// hookRunner runs the configured hook commands.
type hookRunner struct {
	commands Hooks
	timeout  time.Duration
	log      *slog.Logger

	running       sync.WaitGroup // the hooks that the plan waits for
	notifications sync.WaitGroup // the others
}

func (h *hookRunner) command(hook string) []string {
	switch hook {
	case "suspect":
		return h.commands.Suspect
	case "fence":
		return h.commands.Fence
	case "promote":
		return h.commands.Promote
	case "repoint":
		return h.commands.Repoint
	default:
		return h.commands.Rejoin
	}
}

// runAsync runs the event's hook, if one is configured, in the background.
func (h *hookRunner) runAsync(e Event) {
	if len(h.command(e.Hook)) == 0 {
		return
	}
	// The hook timeout bounds this goroutine, and Runner.Close waits for it.
	h.notifications.Go(func() {
		if err := h.run(context.Background(), e); err != nil {
			h.log.Warn("hook failed", "hook", e.Hook, "node", e.Node, "error", err)
		}
	})
}

func (h *hookRunner) run(ctx context.Context, e Event) error {
	ctx, cancel := context.WithTimeout(ctx, h.timeout)
	defer cancel()
	input, err := json.Marshal(e)
	if err != nil {
		return err
	}
	command := h.command(e.Hook)
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdin = bytes.NewReader(append(input, '\n'))
	// The plan assumes that a hook it has waited for has no later effect. A notification is not repeated,
	// so what it has started, such as a rejoin, must finish.
	if e.Hook != "suspect" && e.Hook != "rejoin" {
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	}
	cmd.WaitDelay = time.Second // a child of the hook may keep the output pipe open
	output, err := cmd.CombinedOutput()
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(output[max(0, len(output)-500):])))
	}
	h.log.Info("hook finished", "hook", e.Hook, "node", e.Node)
	return nil
}

// newHookEvent builds the Event that describes a step.
func (r *Runner) newHookEvent(s Step, in *Input) Event {
	e := Event{Hook: fallbackHookName(s.Do), Node: s.Node, Leader: s.To, Timeline: in.Decree.Timeline, Epoch: in.Decree.Epoch, Why: s.Why}
	if c := in.Decree.Change; c != nil {
		e.OldLeader, e.Trigger = c.Old, c.Trigger
	}
	return e
}

// notifyHooks runs the user's hook commands that announce a suspected leader failure or a node
// that must rejoin. Each runs at most once per epoch and node.
func (r *Runner) notifyHooks(s Step, in *Input) {
	once := func(key string, e Event) {
		if r.notified == nil {
			r.notified = make(map[string]bool)
		}
		if !r.notified[key] {
			r.notified[key] = true
			r.hooks.runAsync(e)
		}
	}
	event := r.newHookEvent(s, in)
	begins := s.Do == Decide && s.Decree.Change != nil && s.Decree.Change.Trigger == Failover && in.Decree.Leader != ""
	if begins || s.Phase == Suspect || s.Phase == Agree || s.Phase == Postponed {
		event.Hook, event.Node = "suspect", in.Decree.Leader
		once("suspect", event)
	}
	for i := range in.Nodes {
		n := &in.Nodes[i]
		if in.Mode == Promote && in.Decree.Leader != "" && in.certainlyNeedsRejoin(n) {
			once("rejoin "+n.Address, Event{
				Hook: "rejoin", Node: n.Address, Leader: in.Decree.Leader, Timeline: in.Decree.Timeline,
				Epoch: in.Decree.Epoch, Why: fmt.Sprintf("it is on timeline %d", n.Timeline),
			})
		}
	}
}
