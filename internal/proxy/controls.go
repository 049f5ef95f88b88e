package proxy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/control"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// clusterCommandRunner runs the commands that can affect other proxies of the cluster, such as BLOCK, DRAIN and
// canceling a client's statement. It implements admin.Operator and session.PeerClients.
type clusterCommandRunner struct{ p *Proxy }

// listOperatorRestrictions returns the operator's restrictions that are in force on this proxy, such as pauses,
// blocked statements and drained followers.
func (p *Proxy) listOperatorRestrictions() (all []admin.Control) {
	add := func(kind string, databases map[string]time.Time) {
		for _, name := range slices.Sorted(maps.Keys(databases)) {
			all = append(all, admin.Control{Kind: kind, Target: name, Since: databases[name]})
		}
	}
	paused, suspended, disabled := p.server.Restrictions()
	add(admin.ControlPause, paused)
	add(admin.ControlSuspend, suspended)
	add(admin.ControlDisable, disabled)
	for _, e := range p.controls.node.ActiveEntries() {
		all = append(all, admin.Control{Kind: e.Kind, Target: e.Target, Since: e.IssuedAt(), By: e.By})
	}
	return all
}

// applyOperatorRestrictions enforces the given cluster-wide restrictions (write pause, blocked statements and
// drained followers) on this proxy, and logs the changes.
func (p *Proxy) applyOperatorRestrictions(inForce []control.Entry) {
	keys, targets := make([]control.Key, len(inForce)), map[string][]string{}
	for i, e := range inForce {
		keys[i], targets[e.Kind] = e.Key, append(targets[e.Kind], e.Target)
		if !slices.Contains(p.controls.applied, e.Key) {
			p.log.Warn("control is in force", "kind", e.Kind, "target", e.Target, "by", e.By)
		}
	}
	if slices.Equal(keys, p.controls.applied) { // nothing has changed, at most an expiry time
		return
	}
	for _, key := range p.controls.applied {
		if !slices.Contains(keys, key) {
			p.log.Info("control was lifted", "kind", key.Kind, "target", key.Target)
		}
	}
	p.controls.applied = keys
	p.watcher.SetDrained(topology.DrainedByOperator, targets[admin.ControlDrain])
	if err := p.server.SetBlocked(targets[admin.ControlBlock]); err != nil {
		p.log.Error("could not block statements", "error", err)
	}
	p.server.PauseWrites(len(targets[admin.ControlPauseWrites]) > 0)
}

// confirmRestrictionApplied reports to the requester whether this process has applied the restriction e. For a
// write pause, the response includes the number of writes that are still running.
func (p *Proxy) confirmRestrictionApplied(e control.Entry) control.Response {
	switch {
	case !p.controls.node.IsCurrent(e):
		return control.Response{Error: "a later command has replaced this one"}
	case e.Lifted, e.Kind == admin.ControlBlock:
	case e.Kind == admin.ControlPauseWrites:
		writers := p.server.Writers()
		if writers > 0 && time.Since(e.IssuedAt()) > pauseWarningDelay && p.controls.loggedPause.Swap(e.Version) != e.Version {
			p.logClientsBlockingWritePause()
		}
		return control.Response{Writers: writers}
	case e.Kind != admin.ControlDrain:
		return control.Response{Error: "this version does not support the command"}
	case len(findNodeIDsByAddress(p.board.View(), e.Target)) == 0:
		return control.Response{Error: "this proxy has no node with that address"}
	}
	return control.Response{}
}

// findNodeIDsByAddress returns the IDs of the nodes that have the given address, either as SHOW NODES prints
// it or as it is configured.
func findNodeIDsByAddress(v *topology.View, address string) (ids []int) {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.State != topology.Removed && (n.Address == address || servers.ConfiguredAddress(n.Address) == address) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

func newInvalidArgumentError(hint, format string, args ...any) error {
	return &admin.Refusal{SQLSTATE: sqlstate.InvalidParameterValue, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// checkServing returns an error while the proxy is starting or stopping. Cluster-wide commands are
// refused then, because the proxy cannot tell which other proxies they would reach.
func (p *Proxy) checkServing() error {
	switch p.stage.Load() {
	case stageStarting:
		return errStarting
	case stageStopping:
		return errors.New("the proxy is shutting down")
	}
	return nil
}

// validateAndBuildRestrictionKey validates a command that sets or lifts a restriction, and returns the key that
// identifies the restriction.
func (p *Proxy) validateAndBuildRestrictionKey(kind, target string, on bool) (key control.Key, err error) {
	switch v := p.board.View(); {
	case kind == admin.ControlBlock:
		if target, err = session.ParseFingerprint(target); err != nil {
			return key, newInvalidArgumentError("Use the fingerprint column of SHOW QUERIES.", "%v", err)
		}
	// only DRAIN needs an existing node; UNDRAIN may name a node that has been removed since
	case kind != admin.ControlDrain || !on:
	case len(findNodeIDsByAddress(v, target)) == 0:
		return key, newInvalidArgumentError("Use the node column of SHOW NODES.", "node %q does not exist", target)
	case slices.Equal(findNodeIDsByAddress(v, target), []int{v.Leader}):
		return key, fmt.Errorf("cannot drain %s: it is the leader", target)
	}
	return control.Key{Kind: kind, Target: target}, p.checkServing()
}

// SetControl implements admin.Operator. Setting a restriction that is already in force is not an
// error: it returns each proxy's result again.
func (o clusterCommandRunner) SetControl(ctx context.Context, kind, target string, on bool) ([]admin.Outcome, error) {
	key, err := o.p.validateAndBuildRestrictionKey(kind, target, on)
	if err != nil {
		return nil, err
	}
	node := o.p.controls.node
	if !on {
		e, err := node.Deactivate(key)
		if err != nil {
			return nil, &admin.Refusal{SQLSTATE: sqlstate.ObjectNotInPrerequisiteState, Message: "no such control is in force", Hint: "Check SHOW CONTROLS."}
		}
		return o.waitForProxiesToApplyRestriction(ctx, e)
	}
	e, err := node.Activate(key, false)
	isNew := err == nil
	switch {
	case e.NeedsRenewal():
		return nil, errors.New("writes are already paused by lsnproxy pause --writes, until its command ends")
	case !isNew && !errors.Is(err, control.ErrUnchanged):
		return nil, &admin.Refusal{SQLSTATE: sqlstate.ProgramLimitExceeded, Message: err.Error(), Hint: "Check SHOW CONTROLS."}
	}
	outcomes, err := o.waitForProxiesToApplyRestriction(ctx, e)
	if err != nil && isNew && kind == admin.ControlPauseWrites && o.p.stage.Load() == stageServing {
		node.WithdrawCommand(e)
	}
	return outcomes, err
}

// HoldWritePause implements admin.Operator.
func (o clusterCommandRunner) HoldWritePause(ctx context.Context, paused func([]admin.Outcome)) error {
	if err := o.p.checkServing(); err != nil {
		return err
	}
	node := o.p.controls.node
	e, err := node.Activate(control.Key{Kind: admin.ControlPauseWrites}, true)
	if err != nil {
		return errors.New("writes are already paused")
	}
	o.p.controls.heldPauses.Add(1)
	defer o.p.controls.heldPauses.Add(-1)
	defer node.WithdrawCommand(e)
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	// this goroutine renews the pause; the deferred call below stops it and waits for it
	go func() {
		defer close(ended)
		for sleep(ctx, control.SyncInterval) && node.Renew(e) {
		}
	}()
	defer func() {
		stop()
		<-ended
	}()
	outcomes, err := o.waitForProxiesToApplyRestriction(ctx, e)
	if err != nil {
		return err
	}
	if err := admin.CheckOutcomes(outcomes); err != nil {
		return fmt.Errorf("writes were resumed, because the pause was %w", err)
	}
	paused(outcomes)
	<-ended
	return nil
}

// sleep waits for d, and returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// writersPollInterval is how often a write pause asks the proxies whether writes are still running.
const writersPollInterval = 20 * time.Millisecond

// waitForProxiesToApplyRestriction asks all proxies whether they have applied the restriction e. For a write pause
// it asks again until none of them has a running write.
func (o clusterCommandRunner) waitForProxiesToApplyRestriction(ctx context.Context, e control.Entry) ([]admin.Outcome, error) {
	p, request := o.p, control.Request{Action: control.Confirm, Entry: &e}
	responses := map[string]control.Response{}
	for pending := append(p.runningPeerIDs(), p.controls.self); len(pending) > 0; {
		// discard earlier responses, so that a proxy that stops responding is noticed
		for _, proxy := range pending {
			delete(responses, proxy)
		}
		maps.Copy(responses, p.sendRequestToProxies(ctx, pending, request))
		pending = slices.DeleteFunc(pending, func(proxy string) bool { return responses[proxy].Writers == 0 })
		if ctx.Err() != nil || len(pending) > 0 && !sleep(ctx, writersPollInterval) {
			return nil, ctx.Err()
		}
		if !p.controls.node.IsCurrent(e) {
			return nil, errors.New("another command replaced this one before it was complete")
		}
	}
	outcomes := []admin.Outcome{p.commandOutcomeForProxy(p.controls.self, responses)}
	for _, m := range p.listOtherProxies() {
		outcomes = append(outcomes, p.commandOutcomeForProxy(m.ID, responses))
	}
	return outcomes, nil
}

// logClientsBlockingWritePause logs the clients of this proxy that a write pause may be waiting for.
func (p *Proxy) logClientsBlockingWritePause() {
	leader := p.board.View().Leader
	for _, c := range p.server.List() {
		if c.Holds && c.Node == leader && c.State != "replication" && c.State != "idle" {
			p.log.Warn("write pause is waiting while a client uses the leader", "client", c.Address, "id", c.ID,
				"database", c.Database, "user", c.User, "state", c.State)
		}
	}
}

// hasDatabase reports whether a database is configured, in use or restricted, or exists on a
// server. It fails if it must ask a server and none responds.
func (p *Proxy) hasDatabase(ctx context.Context, name string) (bool, error) {
	c := p.currentConfig()
	configured, _ := c.ConfiguredNames()
	paused, _, disabled := p.server.Restrictions()
	if name != "*" && slices.Contains(configured, name) || !paused[name].IsZero() || !disabled[name].IsZero() ||
		slices.ContainsFunc(p.pool.Resting(), func(r pool.Resting) bool { return r.Database == name }) {
		return true, nil
	}
	v, err := p.board.View(), errors.New("no server is usable")
	nodes := slices.Clone(v.Nodes)
	if v.Leader != topology.NoLeader { // a follower may not have replayed CREATE DATABASE yet
		nodes[0], nodes[v.Leader] = nodes[v.Leader], nodes[0]
	}
	for i := range nodes {
		if nodes[i].State != topology.Usable {
			continue
		}
		login := backend.Login{User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database, TLS: c.serverTLS, Verify: p.watcher.Verifier(nodes[i].ID)}
		queryCtx, cancel := context.WithTimeout(ctx, c.Monitor.Timeout)
		var rows [][]string
		rows, err = backend.AskInternal(queryCtx, nodes[i].Address, login, "SELECT datname FROM pg_catalog.pg_database")
		if cancel(); err == nil {
			return slices.ContainsFunc(rows, func(row []string) bool { return slices.Contains(row, name) }), nil
		}
	}
	return false, fmt.Errorf("could not check whether database %q exists: %w", name, err)
}
