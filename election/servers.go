package election

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// Besides the leader record, the replicated state has two facts about the database servers: the
// leader's synchronous set, and the servers that an operator has declared dead.
//
// Voters of release 0.2.0 ignore the commands for both, and leave both out of their snapshots.
// Each command therefore replaces the whole value, and its result never depends on the previous
// one. After an upgrade, such a voter has either the current value or none.

// storedSyncSet is the leader's synchronous set, as the coordinator last stored it.
type storedSyncSet struct {
	Value json.RawMessage `json:"value,omitempty"`
	// Term is the latest Raft term whose coordinator has stored or confirmed the value.
	Term uint64 `json:"term,omitempty"`
}

func (s storedSyncSet) isUnconfirmedIn(term uint64) bool { return len(s.Value) > 0 && s.Term < term }

// DeadServer is a database server that an operator has declared dead.
type DeadServer struct {
	Address string `json:"address"`
	// Detail describes the declaration. This package does not interpret it.
	Detail json.RawMessage `json:"detail,omitempty"`
}

// Limits on the synchronous set, in bytes, and on the list of dead servers, which is part of every
// lease grant.
const (
	maxSyncSet     = 32 << 10
	maxDeadServers = 16
	maxDeadServer  = 1 << 10
)

// StoreSyncSet replaces State.SyncSet with the given JSON value, or removes it if the value is
// empty. It works only on the coordinator.
func (n *Node) StoreSyncSet(ctx context.Context, value json.RawMessage) error {
	if len(value) > maxSyncSet {
		return fmt.Errorf("the synchronous set has %d bytes; the limit is %d", len(value), maxSyncSet)
	}
	if len(value) > 0 && !json.Valid(value) {
		return errors.New("the synchronous set is not JSON")
	}
	return n.submitAndWait(ctx, func(c *stateMachine) requestID {
		return c.submitCommand(command{SyncSet: &storedSyncSet{Value: value}})
	})
}

// StoreDeadServers replaces State.Dead. It works only on the coordinator.
func (n *Node) StoreDeadServers(ctx context.Context, all []DeadServer) error {
	if len(all) > maxDeadServers {
		return fmt.Errorf("at most %d servers can be declared dead", maxDeadServers)
	}
	for _, d := range all {
		if text, err := json.Marshal(d); err != nil || len(text) > maxDeadServer {
			return fmt.Errorf("the declaration for %s is not JSON of at most %d bytes", d.Address, maxDeadServer)
		}
	}
	all = append([]DeadServer{}, all...) // a nil list would be encoded as no command
	return n.submitAndWait(ctx, func(c *stateMachine) requestID { return c.submitCommand(command{Dead: &all}) })
}

// updateSyncSet applies a Raft log entry of the given term to the synchronous set. It removes the
// set when a term ends whose coordinator has not confirmed it. That coordinator may have been of an
// older release, which lets the proxies write but does not keep the set up to date.
func (r *replicatedState) updateSyncSet(c command, term, previousTerm uint64) {
	if term != previousTerm && r.SyncSet.Term != previousTerm {
		r.SyncSet = storedSyncSet{}
	}
	switch {
	case c.SyncSet != nil:
		r.SyncSet = storedSyncSet{Value: c.SyncSet.Value, Term: term}
	case c.ConfirmSyncSet && len(r.SyncSet.Value) > 0:
		r.SyncSet.Term = term
	}
}

// confirmSyncSet records, once per term, that this coordinator keeps the synchronous set up to date.
// It does so as soon as the election is won, because Raft drops proposals once the proxy resigns.
func (c *stateMachine) confirmSyncSet() {
	if c.state.SyncSet.isUnconfirmedIn(c.coordinator.term) && !c.coordinator.syncSetConfirmed && !c.bugs.skipSyncSetConfirmation {
		c.coordinator.syncSetConfirmed = c.proposeToRaft(command{ConfirmSyncSet: true}) == nil
	}
}

// awaitsSyncSetConfirmation reports whether the synchronous set may be removed if the current term ends now.
func (c *stateMachine) awaitsSyncSetConfirmation() bool {
	term := c.raft.BasicStatus().GetTerm()
	return c.appliedTerm < term || c.state.SyncSet.isUnconfirmedIn(term) // the set may be in entries that are not applied yet
}

// storeExcludedServers stores the dead and the unchecked servers that arrived with a leader record from the
// coordinator. They travel with that record, so that no proxy learns of a new leader without also
// learning which server may have a timeline of the same number.
func (c *stateMachine) storeExcludedServers(d Decree, dead []DeadServer, unchecked []string) {
	if d.Epoch < c.client.decree.Epoch {
		return
	}
	sameDead := slices.EqualFunc(c.client.dead, dead, func(a, b DeadServer) bool { return a.Address == b.Address })
	if !sameDead || !slices.Equal(c.knownUncheckedServers(), unchecked) {
		c.out.stateChanged = true
	}
	c.client.dead, c.client.unchecked = dead, &unchecked
}

// knownUncheckedServers prefers the coordinator's latest message, because a former voter's replicated state stands still.
func (c *stateMachine) knownUncheckedServers() []string {
	switch {
	case c.client.unchecked != nil && !c.isCoordinator():
		return *c.client.unchecked
	case c.listUnchecked == nil:
		return nil
	}
	return c.listUnchecked(c.state.Decree, c.state.SyncSet.Value)
}

// knownDeadServers returns the servers that this proxy must treat as dead. A voter combines its
// replicated state with the coordinator's latest message, because either can be the newer one.
func (c *stateMachine) knownDeadServers() []DeadServer {
	if c.isCoordinator() {
		return c.state.Dead
	}
	return c.mergeDeadServers(c.state.Dead)
}

func (c *stateMachine) mergeDeadServers(replicated []DeadServer) []DeadServer {
	all := slices.Clone(c.client.dead)
	if _, votes := c.knownVoters()[c.self.number]; votes {
		for _, d := range replicated {
			if !slices.ContainsFunc(all, func(o DeadServer) bool { return o.Address == d.Address }) {
				all = append(all, d)
			}
		}
	}
	return all
}
