package lagwatch

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Values of application_name for the watcher's connections. Proxies detect each other by counting
// the connections named monitorName, so only the health check connections use that name. Older
// versions use it for all connections.
const (
	monitorName = "lsnproxy-watch"
	probeName   = "lsnproxy-probe"
)

// peersQuery lists the monitor connections of all proxies. Each row says whether it is the querying
// connection, and gives an identifier. Every role sees the pid and application_name of all backends
// in all databases, including WAL senders, and the start time of its own backends. The start time
// prevents a reused pid from being mistaken for a connection of this proxy. The name is matched by
// prefix because a pooler may append to it.
const peersQuery = `SELECT pid = pg_catalog.pg_backend_pid(), pg_catalog.concat(pid, ' ', extract(epoch FROM backend_start))
 FROM pg_catalog.pg_stat_get_activity(NULL) WHERE pg_catalog.starts_with(application_name, '` + monitorName + `')`

// dropPrivileges is SQL that switches to a less privileged role, to speed up the query for other
// proxies (peersQuery) that follows in the same transaction. It returns no row. For each backend
// whose details the role may see, pg_stat_get_activity searches the list of all processes, so its
// time is quadratic: with 1,000 backends it takes 3 ms instead of 0.8. The chosen role is included
// in pg_monitor, but cannot see backend start times. So dropPrivileges is used only while the
// server lists no other monitor connection.
const dropPrivileges = `SELECT WHERE CASE WHEN pg_catalog.pg_has_role('pg_read_all_settings', 'MEMBER')
 THEN pg_catalog.set_config('role', 'pg_read_all_settings', true) IS NULL END`

const (
	// peerCountInterval is how often the watcher looks for other proxies while it knows of none.
	// The value leaves more than half of topology.Lease for delays. A longer Options.Interval
	// overrides it.
	peerCountInterval = 250 * time.Millisecond
	// slowPeerCountInterval is how often other proxies are counted while this proxy cannot assume
	// that it is the only one. The count is then needed only for status output.
	slowPeerCountInterval = time.Second
	// peerCountRetryDelay is the time to wait after peersQuery has failed. It is long because the
	// server logs an error each time.
	peerCountRetryDelay = time.Minute
	// lockedPeerCountTimeouts is how many times Options.Timeout to wait after peersQuery has met a
	// locked catalog. Each attempt delays the reads that wait for a sample.
	lockedPeerCountTimeouts = 3
	// maxLeaseInterval is the longest Options.Interval with which a proxy samples often enough to
	// keep assuming that it is the only one (see topology.Lease).
	maxLeaseInterval = 400 * time.Millisecond
	// maxOwnBackends is how many of its past monitor connections a node remembers. The server lists
	// an abandoned connection until TCP detects the loss.
	maxOwnBackends = 16
)

// peerCount is the number of other proxies' monitor connections on a server.
type peerCount struct {
	valid  bool // the sample included a successful count
	others int
}

// proxyConnList holds the monitor connections of all proxies, as one server lists them.
type proxyConnList struct {
	unprivileged bool // run the query as a less privileged role, which is faster

	self     string // identifier of the querying connection; "" if the server did not list it
	backends []string
	err      error // set if the server refused the query
}

func (p *proxyConnList) addRow(row [][]byte) error {
	if len(row) != 2 || len(p.backends) == maxRows {
		return errors.New("unexpected response to the query for other proxies")
	}
	if string(row[0]) == "t" {
		p.self = string(row[1])
	} else {
		p.backends = append(p.backends, string(row[1]))
	}
	return nil
}

// peerCounter schedules the counting of other proxies on one monitor connection.
type peerCounter struct {
	due             topology.Instant // when to count the other proxies next; 0 means with the next health check
	onlySelf        bool             // the last count listed no other connection
	needsPrivileges bool             // counting other proxies has failed under the less privileged role
	failed          bool             // the last count failed
}

// newProxyListIfCountDue returns an empty list for the next sample to fill with the proxies' monitor
// connections, or nil if counting them is not due. They are counted periodically on the leader, and
// once on every new connection, so that the node can recognize its own backend later.
func (n *nodeMonitor) newProxyListIfCountDue() *proxyConnList {
	c := &n.peerCounter
	if c.due != 0 && (!n.shouldCountProxies(n.w.board.View()) || topology.Now() < c.due) {
		return nil
	}
	return &proxyConnList{unprivileged: c.onlySelf && !c.needsPrivileges}
}

// shouldCountProxies reports whether the node's samples count the other proxies periodically.
func (n *nodeMonitor) shouldCountProxies(v *topology.View) bool { return v.Leader == n.id }

// countProxies returns the number of other proxies in a result of peersQuery, and schedules the next
// count.
func (n *nodeMonitor) countProxies(list *proxyConnList, now topology.Instant) peerCount {
	o := n.w.currentOptions()
	// If the server does not list this proxy's connection, it would not list those of other proxies
	// either.
	if list.err == nil && list.self == "" {
		list.err = errors.New("the server does not list the monitor connection under its application_name")
	}
	if servers.IsLockTimeout(list.err) {
		n.peerCounter.due = now + topology.Instant(lockedPeerCountTimeouts*o.Timeout)
		return peerCount{}
	}
	if list.err != nil && list.unprivileged {
		n.peerCounter.needsPrivileges = true // the next health check retries with full privileges
		return peerCount{}
	}
	if list.err != nil {
		if !n.peerCounter.failed {
			o.Log.Warn("could not count other proxies; consistency level auto will query the leader before each read",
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

// countOtherProxies remembers the node's own backend and returns the number of listed backends that
// belong to no node of this proxy. A server that is configured under two addresses has two
// connections from this proxy.
func (n *nodeMonitor) countOtherProxies(list *proxyConnList) (count int) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	if !list.unprivileged && !slices.Contains(n.backends, list.self) {
		n.backends = append(n.backends[max(0, len(n.backends)+1-maxOwnBackends):], list.self)
	}
	nodes := *n.w.nodes.Load()
	for _, backend := range list.backends {
		if !n.isClientBackend(backend) && !slices.ContainsFunc(nodes, func(n *nodeMonitor) bool { return slices.Contains(n.backends, backend) }) {
			count++
		}
	}
	return count
}

// IgnoreBackends registers a function that recognizes the server processes of this proxy's clients.
// They never count as other proxies, whatever application_name a client has chosen. Direct connections
// of any role do count, because a proxy's monitoring role needs no privilege by which it could be
// recognized, and a missed proxy means stale reads. The function must not block.
func (w *Watcher) IgnoreBackends(owns func(server servers.Identity, pid uint32) bool) {
	w.ownsBackend.Store(&owns)
}

// isClientBackend reports whether an identifier from peersQuery belongs to a client of this proxy.
func (n *nodeMonitor) isClientBackend(identifier string) bool {
	text, _, _ := strings.Cut(identifier, " ")
	pid, err := strconv.ParseUint(text, 10, 32)
	owns := n.w.ownsBackend.Load()
	return err == nil && owns != nil && (*owns)(n.server, uint32(pid))
}

// leadsForPeerQuery returns a row if a proxy with the same role has moved to the server because it had every commit.
const leadsForPeerQuery = `SELECT 1 FROM pg_catalog.pg_stat_get_activity(NULL) WHERE application_name = '` + servers.SuccessorName + `'
 AND usesysid = (SELECT usesysid FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())) LIMIT 1`

// checkLeadsForPeer runs leadsForPeerQuery on a rival, and stores the result in s.
func (n *nodeMonitor) checkLeadsForPeer(l *monitorConn, s *sample) error {
	v := n.w.board.View()
	mayBeRival := v.History.Timeline == 0 || v.Nodes[n.id].State == topology.Superseded // a proxy must know before its first write
	if s.leadsForPeer = false; !s.leader || !mayBeRival || s.position.Timeline <= max(1, v.TimelineNumber(v.History.Timeline)) {
		return nil
	}
	row, err := l.queryRow(leadsForPeerQuery)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		return nil // the next health check will detect any wider problem
	}
	s.leadsForPeer = row != nil
	return err
}
