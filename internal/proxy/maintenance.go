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

// setMaintenance announces work on the servers for a while, or with 0 ends it.
func (p *Proxy) setMaintenance(ctx context.Context, d time.Duration) error {
	if p.stage.Load() == stageStarting || p.failover == nil || p.failoverMode != failover.Promote {
		return errors.New("nothing is to be announced: failover.mode is observe, so that no server is promoted here")
	}
	var m election.Maintenance
	if d > 0 {
		m.Until = time.Now().Add(d).Round(0) // by the clock on the wall
	}
	err := p.election.Maintain(ctx, m)
	if errors.Is(err, election.ErrNotCoordinator) {
		return p.notCoordinatorError()
	}
	return err
}

// setMaintenanceOrForward is maintain, passed on to the coordinator where that is another proxy.
func (p *Proxy) setMaintenanceOrForward(ctx context.Context, d time.Duration) error {
	method, path := http.MethodDelete, "/maintenance"
	if d > 0 {
		method, path = http.MethodPut, path+"?for="+url.QueryEscape(d.String())
	}
	return p.forwardToCoordinator(p.setMaintenance(ctx, d), method, path)
}

// becomeOnlyVoter makes this proxy the only voter.
func (p *Proxy) becomeOnlyVoter(ctx context.Context) error {
	if p.stage.Load() == stageStarting || p.election == nil {
		return errors.New("this proxy is alone: it has no cluster section")
	}
	return p.election.VoteAlone(ctx)
}
