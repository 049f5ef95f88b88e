package proxy

import (
	"errors"
	"fmt"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// applyReloadedNodes starts monitoring the servers of a reloaded configuration. If they belong to a
// different PostgreSQL cluster, it switches the proxy to that cluster or returns why it cannot. On
// an error nothing has changed.
func (p *Proxy) applyReloadedNodes(next *activeConfig, servers []string) error {
	v := p.board.View()
	keepsNode := slices.ContainsFunc(v.Nodes, func(n topology.Node) bool {
		return n.State != topology.Removed && n.State != topology.Foreign && slices.Contains(servers, n.Address)
	})
	// Check which cluster the new servers belong to only if the current system identifier is known.
	// Unless the proxy is paused, also skip the check if the new list keeps a current node, or if
	// no leader has been found yet (the identifier can still change then). During a pause the check
	// is needed, because an unchanged host name may now lead to another cluster.
	if v.System == 0 || (keepsNode || v.History.Timeline == 0) && !p.server.Paused("") {
		return p.watcher.SetNodes(servers)
	}
	o := newWatcherOptions(next.Config, p.log)
	o.ServerTLS = next.serverTLS
	found := lagwatch.Identify(p.ctx, servers, o)
	to, err := planSwitchToOtherCluster(v.System, found)
	switch {
	case err != nil:
		return err
	case to == nil && !keepsNode && !slices.ContainsFunc(found, func(s lagwatch.Identification) bool { return s.Err == nil }):
		if i := slices.IndexFunc(found, isLoginRejected); i >= 0 {
			return fmt.Errorf("could not determine which cluster the new servers belong to: %s: %w", found[i].Address, found[i].Err)
		}
		p.log.Warn("none of the new nodes is reachable; if they are another cluster, reload again during a pause once they are running")
		fallthrough
	case to == nil:
		return p.watcher.SetNodes(servers)
	}
	to.Nodes, to.TLS = servers, next.serverTLS
	if next.NeedsElection() {
		err = errCutoverWithElection
	} else {
		err = p.server.CutOver(p.ctx, *to)
	}
	if err != nil {
		return fmt.Errorf("cannot cut over from database system %d to database system %d: %w", v.System, to.System, err)
	}
	p.log.Info("cut over to another cluster; run RESUME when it has all data", "system", to.System, "was", v.System, "primary", to.Primary)
	return nil
}

// errCutoverWithElection refuses a switch to another PostgreSQL cluster while the proxies keep an
// agreed record of the leader. That record, the write lease and the LSNs that proxies exchange do
// not say which cluster they refer to.
var errCutoverWithElection = errors.New("with cluster.bind, failover.mode promote or failover.patroni, the recorded leader belongs to the old cluster: " +
	"the proxies must restart, which ends the pause: see the blue-green cutover in docs/maintenance.md")

// planSwitchToOtherCluster returns the PostgreSQL cluster to switch to, given the system identifiers that the
// new servers reported. It returns nil if any server belongs to the current cluster, or if none has
// responded.
func planSwitchToOtherCluster(currentSystemID uint64, identified []lagwatch.Identification) (*session.Cutover, error) {
	identified = slices.DeleteFunc(slices.Clone(identified), func(s lagwatch.Identification) bool { return s.Err != nil })
	if len(identified) == 0 || slices.ContainsFunc(identified, func(s lagwatch.Identification) bool { return s.System == currentSystemID }) {
		return nil, nil
	}
	to := &session.Cutover{System: identified[0].System}
	for _, s := range identified {
		if s.System != to.System {
			return nil, fmt.Errorf("%s and %s belong to different clusters, and neither is the current one", identified[0].Address, s.Address)
		}
		if s.Primary {
			to.Primary = s.Address
		}
	}
	if to.Primary == "" {
		return nil, fmt.Errorf("the servers belong to another cluster (database system %d), and none of those that responded is its primary", to.System)
	}
	return to, nil
}

// isLoginRejected reports whether a server is running but does not accept the monitoring role's
// login.
func isLoginRejected(s lagwatch.Identification) bool {
	switch backend.ErrorOf(s.Err).Code {
	case sqlstate.InvalidAuthorization, sqlstate.InvalidPassword, sqlstate.InvalidCatalogName, sqlstate.InsufficientPrivilege:
		return true
	}
	return false
}
