package proxy

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
)

// setMaintenance starts a maintenance window of length d, in which an unresponsive leader is not
// replaced. A d of 0 ends the window.
func (p *Proxy) setMaintenance(ctx context.Context, d time.Duration) error {
	if p.stage.Load() == stageStarting {
		return errStarting
	}
	if p.failover == nil || p.failoverMode != failover.Promote {
		return errors.New("maintenance mode is not available: failover.mode is observe, so this proxy never promotes a server")
	}
	var m election.Maintenance
	if d > 0 {
		m.Until = time.Now().Add(d).Round(0) // drop the monotonic clock reading
	}
	err := p.election.Maintain(ctx, m)
	if errors.Is(err, election.ErrNotCoordinator) {
		return p.notCoordinatorError()
	}
	p.trySaveStandaloneRecord()
	if err != nil {
		return err
	}
	if d > 0 {
		return p.failover.AwaitLeaderRestartable(ctx)
	}
	if !p.failover.AwaitLeaderGuarded(ctx) {
		p.log.Warn("an agent has not confirmed the end of the maintenance window, so the leader may lack standby.signal")
	}
	return nil
}

// setMaintenanceOnCoordinator starts or ends a maintenance window, or forwards the request if another
// proxy is the elected coordinator.
func (p *Proxy) setMaintenanceOnCoordinator(ctx context.Context, d time.Duration) error {
	method, path := http.MethodDelete, "/maintenance"
	if d > 0 {
		method, path = http.MethodPut, path+"?for="+url.QueryEscape(d.String())
	}
	return p.forwardToCoordinator(p.setMaintenance(ctx, d), method, path)
}

// becomeOnlyVoter makes this proxy the only voter in the election of the coordinator.
func (p *Proxy) becomeOnlyVoter(ctx context.Context) error {
	if err := p.checkVotersCanChange(); err != nil {
		return err
	}
	if p.failover == nil {
		return p.election.VoteAlone(ctx)
	}
	return p.election.VoteAloneIf(ctx, p.failover.CheckLeaderRecord)
}

func (p *Proxy) checkVotersCanChange() error {
	if p.stage.Load() == stageStarting {
		return errStarting
	}
	if p.election == nil {
		return errors.New("this proxy is not part of a cluster: its configuration has no cluster section")
	}
	return nil
}
