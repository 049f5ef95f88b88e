package lagwatch

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Identification says which cluster the server at an address belongs to.
type Identification struct {
	Address string
	System  uint64 // the system identifier; 0 if Err is set
	Primary bool   // the server is not in recovery
	Err     error
}

// Identify queries the servers at all addresses concurrently, with the login and the timeout in o.
func Identify(ctx context.Context, addresses []string, o Options) []Identification {
	o = o.withDefaults()
	all := make([]Identification, len(addresses))
	var queries sync.WaitGroup
	for i, address := range addresses {
		queries.Go(func() {
			system, primary, err := querySystemIdentifier(ctx, address, &o)
			all[i] = Identification{Address: address, System: system, Primary: primary, Err: err}
		})
	}
	queries.Wait()
	return all
}

func querySystemIdentifier(ctx context.Context, address string, o *Options) (system uint64, primary bool, err error) {
	l, err := dial(ctx, address, o, map[string]string{"application_name": "lsnproxy"}) // with this name, other proxies do not count the connection as a proxy
	if err != nil {
		return 0, false, err
	}
	defer l.close()
	row, err := l.queryRow("SELECT system_identifier, pg_is_in_recovery() FROM pg_control_system()")
	if err != nil {
		return 0, false, err
	}
	if len(row) != 2 {
		return 0, false, fmt.Errorf("control file query returned %d columns, expected 2", len(row))
	}
	signed, err := strconv.ParseInt(row[0], 10, 64) // PostgreSQL prints this unsigned value as a signed bigint
	if err != nil {
		return 0, false, fmt.Errorf("system identifier: %w", err)
	}
	return uint64(signed), row[1] == "f", nil
}

// Cutover switches the watcher to another PostgreSQL cluster. It replaces all nodes by the servers
// at addresses, which have the given system identifier, and forgets the WAL positions of the
// previous cluster. The caller must discard every position that it has from earlier Views. Cutover
// must not be used on a watcher whose leader is set with Watcher.Rule, or concurrently with
// Watcher.SetNodes. If there are too many nodes, it fails and changes nothing.
func (w *Watcher) Cutover(addresses []string, system uint64) error {
	w.lifecycle.Lock()
	_, err := w.assignNodeIDs(slices.Clone(*w.nodes.Load()), addresses)
	w.lifecycle.Unlock()
	if err != nil {
		return err
	}
	if err := w.SetNodes(nil); err != nil { // from now on no sample of the previous cluster is published
		return err
	}
	w.updateAndPublishView(func(b *viewBuilder, v *topology.View) {
		b.resetForNewCluster(v, system)
		w.mu.waits.wanted = wantedPosition{}
		w.wantedLSN.Store(0)
	})
	return w.SetNodes(addresses)
}

// resetForNewCluster makes system the cluster's system identifier, and clears the LSNs, timelines and
// transaction IDs of the previous system. All nodes must have been removed. v.Epoch keeps
// increasing, so nothing that is cached by epoch stays valid.
func (b *viewBuilder) resetForNewCluster(v *topology.View, system uint64) {
	b.flushHistory = flushHistory{markInterval: b.flushHistory.markInterval}
	b.unobserved = unobservedLeader{}
	b.leaderHistory = leaderLSNHistory{markInterval: b.leaderHistory.markInterval}
	b.systemFixed, b.highestTimeline, b.disputed, b.contest = true, 0, false, noContest
	b.lastLeader, b.lastLeaderRun, b.copies = leaderTerm{}, 0, leaderCopies{}
	b.lease, b.lastNudge = soleProxyLease{}, transactionID{}
	v.System, v.Segment, v.History, v.Reigns, v.Over = system, 0, lsn.History{}, nil, topology.Snapshot{}
	v.AloneUntil, v.AnnouncedUntil, v.Copies = 0, 0, nil
	b.rivalTimeline, v.Reuses, v.HighestReused, v.ReusedAt = 0, 0, 0, 0
}
