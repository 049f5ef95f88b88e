package lagwatch

import (
	"errors"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/topology"
)

// Values of application_name. Other proxies count the connections that have monitorName, so only the connections
// that sample a node use it. Older versions use it for all connections.
const (
	monitorName = "lsnproxy-watch"
	probeName   = "lsnproxy-probe"
)

// peersQuery lists the monitor connections of all proxies: whether it is the one that asks, and an identifier.
// Every role sees the pid and application_name of all backends in all databases, including WAL senders, and the
// start time of its own. The start time keeps a reused pid from being mistaken for one of this proxy's. A pooler
// may append to the name.
const peersQuery = `SELECT pid = pg_catalog.pg_backend_pid(), pg_catalog.concat(pid, ' ', extract(epoch FROM backend_start))
 FROM pg_catalog.pg_stat_get_activity(NULL) WHERE pg_catalog.starts_with(application_name, '` + monitorName + `')`

// dropPrivileges precedes peersQuery in its transaction, and returns no row. For each backend whose details the
// role may see, pg_stat_get_activity searches the list of all processes, so its time is quadratic: with 1,000
// backends it takes 3 ms instead of 0.8. The role is one that pg_monitor includes. It sees no start times, so this
// is used only while the server lists no other monitor connection.
const dropPrivileges = `SELECT WHERE CASE WHEN pg_catalog.pg_has_role('pg_read_all_settings', 'MEMBER')
 THEN pg_catalog.set_config('role', 'pg_read_all_settings', true) IS NULL END`

const (
	// peerCountInterval is the period of the count while no other proxy is known. It leaves more than half of a lease
	// for delays. A longer Options.Interval replaces it.
	peerCountInterval = 250 * time.Millisecond
	// slowPeerCountInterval is the period while there can be no lease. The count is then needed only for status.
	slowPeerCountInterval = time.Second
	// peerCountRetryDelay is the pause after the server has refused the count, which it logs as an error.
	peerCountRetryDelay = time.Minute
	// maxLeaseInterval is the longest Options.Interval that can keep a lease.
	maxLeaseInterval = 400 * time.Millisecond
	// maxOwnBackends is how many of its connections a node remembers. The server lists a connection that was
	// given up until TCP notices.
	maxOwnBackends = 16
)

// peerCount is the number of other proxies' monitor connections on a server.
type peerCount struct {
	valid  bool // the sample has counted
	others int
}

// peerList is an answer to peersQuery.
type peerList struct {
	unprivileged bool // ask after dropPrivileges

	self     string // "": the connection that asked is not listed
	backends []string
	err      error // the server's, if it refused the query
}

func (p *peerList) addRow(row [][]byte) error {
	if len(row) != 2 || len(p.backends) == maxRows {
		return errors.New("unexpected answer to the query for other proxies")
	}
	if string(row[0]) == "t" {
		p.self = string(row[1])
	} else {
		p.backends = append(p.backends, string(row[1]))
	}
	return nil
}

// peerCounter is a link's state of the count.
type peerCounter struct {
	due             topology.Instant // of the next count; 0: with the next sample
	onlySelf        bool             // the last one listed no other connection
	needsPrivileges bool             // the server has refused it after dropPrivileges
	failed          bool             // the server has refused the last one
}

// nextPeerList returns the list for the next sample to fill in, or nil if no count is due. The leader is counted
// periodically, and every link once, so that its own backend is known.
func (n *node) nextPeerList() *peerList {
	c := &n.peerCounter
	if c.due != 0 && (!n.countsPeers(n.w.board.View()) || topology.Now() < c.due) {
		return nil
	}
	return &peerList{unprivileged: c.onlySelf && !c.needsPrivileges}
}

// countsPeers reports whether the node's samples count the other proxies periodically.
func (n *node) countsPeers(v *topology.View) bool { return v.Leader == n.id }

// countPeers evaluates an answer to peersQuery and schedules the next one.
func (n *node) countPeers(list *peerList, now topology.Instant) peerCount {
	o := n.w.currentOptions()
	// A proxy that cannot see its own connection would not see the others' either.
	if list.err == nil && list.self == "" {
		list.err = errors.New("the server does not list the monitor connection under its application_name")
	}
	if list.err != nil && list.unprivileged {
		n.peerCounter.needsPrivileges = true // the count is still due
		return peerCount{}
	}
	if list.err != nil {
		if !n.peerCounter.failed {
			o.Log.Warn("other proxies cannot be counted: level auto asks the leader before each read",
				"node", n.address, "why", list.err.Error())
		}
		n.peerCounter.failed, n.peerCounter.due = true, now+topology.Instant(peerCountRetryDelay)
		return peerCount{}
	}
	count := peerCount{valid: true, others: n.countOtherProxies(list)}
	period := max(peerCountInterval, o.Interval)
	if count.others > 0 || o.Interval > maxLeaseInterval {
		period = max(slowPeerCountInterval, o.Interval)
	}
	n.peerCounter.failed, n.peerCounter.due = false, now.NextTick(period)
	n.peerCounter.onlySelf = len(list.backends) == 0
	return count
}

// countOtherProxies remembers the node's own backend, and counts those that belong to none of the nodes. A server that
// is named twice has two connections from this proxy.
func (n *node) countOtherProxies(list *peerList) (count int) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if !list.unprivileged && !slices.Contains(n.backends, list.self) {
		n.backends = append(n.backends[max(0, len(n.backends)+1-maxOwnBackends):], list.self)
	}
	nodes := *n.w.nodes.Load()
	for _, backend := range list.backends {
		if !slices.ContainsFunc(nodes, func(n *node) bool { return slices.Contains(n.backends, backend) }) {
			count++
		}
	}
	return count
}
