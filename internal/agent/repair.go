package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// maxRetryDelay limits the growing delay between attempts of a repair that keeps failing.
const maxRetryDelay = time.Minute

// repairer is the state of the goroutine that carries out repairs.
type repairer struct {
	*agent
	situation situation
	attempts  map[action]attempt
	epoch     uint64 // the epoch in which the attempts were made
}

// attempt delays the next run of an action. A start or a rejoin that succeeded counts too, because
// the server may fail again at once.
type attempt struct {
	notBefore time.Time
	delay     time.Duration
}

func (a *agent) runRepairs(ctx context.Context) {
	r := repairer{agent: a, attempts: map[action]attempt{}}
	for ctx.Err() == nil {
		changed := r.updateSituation(ctx)
		s := &r.situation
		next, why := planRepair(s)
		if next == doNothing && s.problem != "" && (s.server.ready || !s.active) {
			r.setProblem("")
		}
		if next == doNothing || s.now.Before(r.attempts[next].notBefore) {
			sleep(ctx, s.pollInterval()/2, changed)
			continue
		}
		err := r.carryOut(ctx, next, why)
		a.observeServer()
		if ctx.Err() == nil {
			r.recordResult(next, err)
		}
	}
}

// updateSituation refreshes the input of planRepair.
func (r *repairer) updateSituation(ctx context.Context) (changed <-chan struct{}) {
	s := &r.situation
	s.state, changed = r.snapshot()
	s.now = time.Now()
	s.guard, s.hasGuard = readGuard(r.Data, r.Node)
	s.interrupted = false
	if s.server.pid == 0 && s.active {
		s.interrupted, _ = r.newRejoin("").Interrupted(ctx) // starting the server checks this again
	}
	if s.server.ready && !s.isSuspended() {
		s.startFailed, s.stoppedByUs = false, false
	}
	if s.order.Epoch != r.epoch { // a repair may succeed with another leader
		r.epoch = s.order.Epoch
		clear(r.attempts)
	}
	return changed
}

func (r *repairer) carryOut(ctx context.Context, next action, why string) error {
	s := &r.situation
	if next != verify && next != needPerson {
		r.Log.Info("agent: "+string(next), "why", why)
	}
	switch next {
	case verify:
		ctx, cancel := context.WithTimeout(ctx, s.timeout)
		defer cancel()
		err := r.verifyServer(ctx)
		r.update(func(s *state) bool { s.verified = err == nil; return s.verified })
		return err
	case writeGuard:
		return r.writeGuard(&s.state)
	case removeGuard:
		return errors.Join(os.Remove(filepath.Join(r.Data, guardFile)), syncDir(r.Data))
	case emptyGuard:
		return writeStandbySignal(r.Data, nil)
	case stopLeader:
		s.stoppedByUs = true
		return r.stopLeader(&s.state)
	case startServer:
		err := r.runWhileLeaderIs(ctx, s.order.OtherLeader, r.start)
		s.startFailed, s.repairedAt = err != nil, time.Now()
		return err
	case rejoin:
		err := r.runWhileLeaderIs(ctx, s.order.OtherLeader, r.rejoinLeader)
		s.startFailed, s.repairedAt = false, time.Now()
		return err
	default:
		return errors.New(why)
	}
}

// recordResult reports a failure, and delays the next attempt of the action.
func (r *repairer) recordResult(done action, err error) {
	if err == nil && done != startServer && done != rejoin {
		delete(r.attempts, done)
		return
	}
	last, now := r.attempts[done], time.Now()
	delay := r.situation.timeout / 3
	if r.situation.now.Sub(last.notBefore) < r.situation.timeout {
		delay = min(2*last.delay, maxRetryDelay)
	}
	r.attempts[done] = attempt{now.Add(delay), delay}
	switch {
	case err == nil:
		r.setProblem("")
	case done == needPerson:
		r.Log.Error("the server needs an operator", "why", err)
		r.setProblem(err.Error())
	default:
		r.Log.Error("could not "+string(done), "error", err, "retry_in", delay)
		r.setProblem(fmt.Sprintf("could not %s: %v", done, err))
	}
}

func (a *agent) setProblem(text string) {
	a.update(func(s *state) bool { s.problem = text; return false })
}

// stopLeader stops a server that must not accept writes, and guards it against a restart as a leader.
// A fast shutdown would resume the server, and wait for followers that may be unreachable.
func (a *agent) stopLeader(s *state) error {
	return errors.Join(a.writeGuard(s), killServer(a.Data))
}

// runWhileLeaderIs calls f with the leader's address, which may be empty. It cancels f if a different
// server becomes the leader, since the repair must then be planned again.
func (r *repairer) runWhileLeaderIs(ctx context.Context, leader string, f func(ctx context.Context, leader string) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() {
		for ctx.Err() == nil {
			s, changed := r.snapshot()
			if now := s.order.OtherLeader; now != "" && now != leader {
				cancel(fmt.Errorf("%s has become the leader", now))
			}
			sleep(ctx, s.timeout, changed)
		}
	})
	return f(ctx, leader)
}

func (a *agent) newRejoin(source string) *rejoiner.Rejoin {
	return &rejoiner.Rejoin{
		Data: a.Data, Source: source, Bin: a.Bin, Config: a.ServerConfig, KeepAll: true,
		Log: a.Log, NoSync: a.NoSync, Command: a.Command,
	}
}

// start starts the stopped server, which has standby.signal.
func (r *repairer) start(ctx context.Context, _ string) error {
	if len(r.StartCommand) == 0 {
		return r.newRejoin("").Start(ctx, "")
	}
	if interrupted, err := r.newRejoin("").Interrupted(ctx); err != nil {
		return err
	} else if interrupted {
		return rejoiner.ErrInterrupted
	}
	cmd := exec.CommandContext(ctx, r.StartCommand[0], r.StartCommand[1:]...)
	cmd.WaitDelay = time.Second // the server may inherit the output pipe
	output, err := cmd.CombinedOutput()
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("agent.start_command: %w: %.300s", err, bytes.TrimSpace(output))
	}
	return nil
}

// rejoinLeader makes the server a follower of the leader, and starts it.
func (r *repairer) rejoinLeader(ctx context.Context, leader string) error {
	source, err := r.conninfoFor(leader)
	if err != nil {
		return err
	}
	job := r.newRejoin(source.String())
	if len(r.StartCommand) == 0 {
		err = job.Follow(ctx, "")
	} else if err = job.Run(ctx); err == nil {
		err = r.start(ctx, leader)
	}
	if err != nil {
		return err
	}
	return writeStandbySignal(r.Data, nil)
}
