package proxy

import (
	"context"
	"errors"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/election"
)

// setDead declares a server dead or withdraws the declaration, and returns a description of the
// effect. If another proxy is the coordinator, it returns an *admin.Elsewhere error.
func (p *Proxy) setDead(ctx context.Context, change admin.DeadServerChange) (effect string, err error) {
	switch {
	case p.stage.Load() == stageStarting:
		return "", errStarting
	case p.failover == nil:
		return "", errors.New("servers cannot be declared dead: failover.mode is observe")
	case change.Revive:
		effect, err = p.failover.Revive(ctx, change.Address)
	default:
		effect, err = p.failover.DeclareDead(ctx, change.Address, change.AcceptDataLoss)
	}
	if errors.Is(err, election.ErrNotCoordinator) {
		return "", p.notCoordinatorError()
	}
	if c := p.currentConfig(); err == nil && !change.Revive && c.Cluster.Bind == "" && p.timelineFile.path == "" {
		effect += "\nThis proxy has no monitor.memory file, so it forgets the declaration when it restarts."
	}
	return effect, err
}

// setDeadOnCoordinator is like setDead, but forwards the request if another proxy is the
// coordinator.
func (p *Proxy) setDeadOnCoordinator(ctx context.Context, change admin.DeadServerChange) (string, error) {
	effect, err := p.setDead(ctx, change)
	if coordinator := p.findCoordinatorIn(err); coordinator != nil {
		return coordinator.SetDead(change)
	}
	return effect, err
}

// adopt makes a server that someone else has promoted the leader, and returns a description of the
// effect. If another proxy is the coordinator, it returns an *admin.Elsewhere error.
func (p *Proxy) adopt(ctx context.Context, address string, acceptDataLoss bool) (string, error) {
	switch {
	case p.stage.Load() == stageStarting:
		return "", errStarting
	case p.failover == nil:
		return "", errors.New("this proxy keeps no leader record: stop the old leader, and the proxy follows the new one")
	}
	effect, err := p.failover.Adopt(ctx, address, acceptDataLoss)
	if errors.Is(err, election.ErrNotCoordinator) {
		return "", p.notCoordinatorError()
	}
	return effect, err
}

// adoptOnCoordinator is like adopt, but forwards the request if another proxy is the coordinator.
func (p *Proxy) adoptOnCoordinator(ctx context.Context, address string, acceptDataLoss bool) (string, error) {
	effect, err := p.adopt(ctx, address, acceptDataLoss)
	if coordinator := p.findCoordinatorIn(err); coordinator != nil {
		return coordinator.Adopt(address, acceptDataLoss)
	}
	return effect, err
}

func listDeadAddresses(s *election.State) (addresses []string) {
	for _, d := range s.Dead {
		addresses = append(addresses, d.Address)
	}
	return addresses
}
