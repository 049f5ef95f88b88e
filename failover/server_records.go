package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/election"
)

// serverRecordStore is the part of *election.Node that stores the synchronous set and the dead
// servers. A Decider need not implement it.
type serverRecordStore interface {
	StoreSyncSet(ctx context.Context, value json.RawMessage) error
	StoreDeadServers(ctx context.Context, all []election.DeadServer) error
}

// loadServerRecords adds the stored synchronous set and the dead servers to the planner's input.
func (in *Input) loadServerRecords(state *election.State) {
	if stored := new(StoredSync); json.Unmarshal(state.SyncSet, stored) == nil && stored.Sync.StoredAt != 0 {
		in.Stored = stored
	}
	for _, server := range state.Dead {
		var d Declaration
		_ = json.Unmarshal(server.Detail, &d) // without its details, the declaration still covers the address
		d.Address = server.Address
		in.Dead = append(in.Dead, d)
	}
	in.markDeadNodes()
}

// updateStoredSync stores the leader's synchronous set if it has changed.
func (r *Runner) updateStoredSync(ctx context.Context, in *Input) {
	store, ok := r.decider.(serverRecordStore)
	next, changed := in.planStoredSyncUpdate()
	if !ok || !changed {
		return
	}
	// The limit is short because the main loop waits, and a failover may be due.
	ctx, cancel := context.WithTimeout(ctx, r.o.Timeout/3)
	defer cancel()
	var value json.RawMessage
	var err error
	if next != nil {
		value, err = json.Marshal(next)
	}
	if err == nil {
		err = store.StoreSyncSet(ctx, value)
	}
	if err != nil && !r.syncStoreFailed && !errors.Is(err, context.Canceled) {
		r.o.Log.Warn("failover: could not store the synchronous standbys", "error", err)
	}
	r.syncStoreFailed = err != nil
}

// DeclareDead declares the server at address dead, and returns a description of the effect. It
// fails for a working leader. Unless acceptLoss is set, it also fails if the declaration could lose
// a synchronous commit. It works only on the coordinator.
func (r *Runner) DeclareDead(ctx context.Context, address string, acceptLoss bool) (string, error) {
	return r.changeDeadServers(ctx, func(in *Input, state *election.State) ([]Declaration, string, error) {
		if old := findOlderProxies(state, r.decider.Reports()); len(old) > 0 {
			return nil, "", fmt.Errorf("these proxies are of an older release, and would still use the server: %s; upgrade or stop them first", strings.Join(old, ", "))
		}
		return in.planDeclareDead(address, acceptLoss)
	})
}

// Revive withdraws the declaration that the server at address is dead, and returns a description of
// the effect. It works only on the coordinator.
func (r *Runner) Revive(ctx context.Context, address string) (string, error) {
	return r.changeDeadServers(ctx, func(in *Input, _ *election.State) ([]Declaration, string, error) { return in.planRevive(address) })
}

// findOlderProxies returns the IDs of the running proxies whose reports show that they ignore
// declarations.
func findOlderProxies(state *election.State, reports []election.Report) (ids []string) {
	for _, report := range reports {
		var sight Sight
		running := slices.ContainsFunc(state.Members, func(m election.Member) bool {
			return m.ID == report.Member && m.Health == election.Alive && m.Votes == report.Votes
		})
		if running && json.Unmarshal(report.Body, &sight) == nil && !sight.HonorsDead {
			ids = append(ids, report.Member)
		}
	}
	return ids
}

// changeDeadServers stores the declarations that plan returns.
func (r *Runner) changeDeadServers(ctx context.Context, plan func(*Input, *election.State) ([]Declaration, string, error)) (string, error) {
	store, ok := r.decider.(serverRecordStore)
	if !ok || r.o.Mode != Promote {
		return "", errors.New("servers cannot be declared dead: failover.mode is observe")
	}
	return r.runOperatorCommand(ctx, func(ctx context.Context, in *Input, state *election.State) (string, error) {
		all, effect, err := plan(in, state)
		if err != nil {
			return "", err
		}
		dead := make([]election.DeadServer, len(all))
		for i, d := range all {
			dead[i].Address = d.Address
			if dead[i].Detail, err = json.Marshal(d); err != nil {
				return "", err
			}
		}
		return effect, store.StoreDeadServers(ctx, dead)
	})
}

// runOperatorCommand runs a command on the main goroutine, so that no failover step comes between
// its decision and the storage of that decision. It returns the command's description of its effect.
func (r *Runner) runOperatorCommand(ctx context.Context, command func(context.Context, *Input, *election.State) (string, error)) (effect string, err error) {
	run := func(ctx context.Context) error {
		state := r.decider.State()
		if !state.Coordinates {
			return election.ErrNotCoordinator
		}
		in, err := r.buildPlannerInput(state)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
		defer cancel()
		effect, err = command(ctx, in, state)
		return err
	}
	done := make(chan error, 1)
	select {
	case r.commands <- func(ctx context.Context) { done <- run(ctx) }:
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if err := <-done; err != nil {
		return "", err
	}
	r.o.Log.Warn("failover: an operator has given a command", "effect", strings.ReplaceAll(effect, "\n", " "))
	return effect, nil
}
