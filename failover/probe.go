package failover

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// probe runs periodic health checks on one node over its own connection. Methods that access only
// the mutex-guarded fields and the channels are safe for concurrent use.
type probe struct {
	r           *Runner
	address     string
	patroniURL  string             // base URL of the node's Patroni agent; "" if there is none
	cancel      context.CancelFunc // stops the probe's goroutines
	fastPolling atomic.Bool
	patroni     atomic.Bool   // Patroni appears to have started the server
	wake        chan struct{} // requests an immediate check; has capacity 1

	readsHistory atomic.Bool // readTimelineHistory is running
	reconnect    atomic.Bool // the connection is to be replaced, to find out whether the server accepts new ones

	replay servers.ReplayTimeline // for the current connection; used only by the probe's goroutine

	// Node.Initialized and Node.Checkpoint for the current connection; used only by the probe's goroutine
	initialized int64
	checkpoint  lsn.LSN

	commits  commitChecker // whether the node can commit while it is a leader
	archiver archiverReader

	mu struct {
		sync.Mutex
		Node
		answered topology.Instant // when the node last responded as a leader or with an error that shows it is running; 0 if never
		began    topology.Instant // when the probe started
		recorded topology.Instant // when the node last became the recorded leader
		history  timelineOnServer // the timeline whose history has been queried
		retryAt  topology.Instant // when to repeat that query; 0 if it succeeded, or would fail again
		woken    topology.Instant // see Node.Woken
		timedOut topology.Instant // see Node.TimedOut
		// syncs holds the synchronous replication state with which the node last led its latest timeline, and the
		// reported one. A failover needs that one even if a restored copy has led another timeline since.
		syncs    map[clusterTimeline]Sync
		reported clusterTimeline
		refused  map[Do]refusal
		hook     fallbackHookState
		hasLock  bool             // see Node.hasPatroniLock
		denial   string           // the Patroni agent's response if it says that the node is not the primary; otherwise ""
		denied   topology.Instant // when the Patroni agent first said that the node is not the primary
		tags     patroniTags      // the last tags that the Patroni agent reported
	}
}

// clusterTimeline is a timeline of the cluster with the given system identifier.
type clusterTimeline struct {
	system   uint64
	timeline uint32
}

// timelineOnServer is a timeline as one run of a server has it. After a restart, the server may have
// another timeline with the same number.
type timelineOnServer struct {
	timeline uint32
	run      int64
	follower bool
}

func (n *Node) timelineOnServer() timelineOnServer {
	return timelineOnServer{n.Timeline, n.Identity.Run, n.Follower}
}

// refusal records why and when an action failed on a node. It expires, because missing privileges
// may be granted later.
type refusal struct {
	why string
	at  topology.Instant
}

// failedActionRetryDelay returns how long a refused action is not retried. Nonessential actions wait longer,
// because every failed attempt is logged.
func failedActionRetryDelay(action Do, why string) time.Duration {
	switch {
	case action == CreateMarkerSlot || action == SetStandbySlots:
		return time.Hour
	case (action == PrepareLeader || action == RepointNode) && isConnectionFailure(why): // commits may wait for it
		return time.Second
	}
	return 10 * time.Second
}

func newProbe(r *Runner, address, patroniURL string) *probe {
	p := &probe{r: r, address: address, patroniURL: patroniURL, wake: make(chan struct{}, 1)}
	p.mu.Address, p.commits.tracker.timeout = address, r.o.Timeout
	p.mu.refused = make(map[Do]refusal)
	return p
}

// snapshot returns a copy of the node's current state, including the actions that have recently
// failed on it.
func (p *probe) snapshot() Node {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.mu.Node
	n.Denial, n.Denied, n.hasPatroniLock, n.NoFailover = p.mu.denial, p.mu.denied, p.mu.hasLock, p.mu.tags.noFailover
	n.Woken, n.TimedOut, n.hook = p.mu.woken, p.mu.timedOut, p.mu.hook
	n.Patroni = p.patroniURL != "" || p.patroni.Load()
	n.Refused = make(map[Do]string, len(p.mu.refused))
	now := topology.Now()
	maps.DeleteFunc(p.mu.refused, func(do Do, why refusal) bool { return now.Since(why.at) > failedActionRetryDelay(do, why.why) })
	for do, why := range p.mu.refused {
		n.Refused[do] = why.why
	}
	return n
}

// recordFailedAction records that an action failed on the node.
func (p *probe) recordFailedAction(action Do, why string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.refused[action] = refusal{why, topology.Now()}
}

// recordWake records that the step WakeFollower runs on the node now.
func (p *probe) recordWake() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.woken = topology.Now()
}

// recordTimeout records that a step has timed out on a follower. If its postmaster hangs, it still answers on
// open connections, so the health checks open a new one.
func (p *probe) recordTimeout() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.timedOut = topology.Now()
	p.reconnect.Store(true)
}

// clearFailedActions forgets which actions have failed on the node, because they may succeed once the
// leader record has changed. For example, repointing may have failed only because the former leader
// was down.
func (p *probe) clearFailedActions() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.mu.refused)
}

// resetUnreachableTimer restarts the timer that measures how long the node has not responded as a leader. It
// is called when the node becomes the recorded leader.
func (p *probe) resetUnreachableTimer() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.answered = topology.Now()
	p.mu.recorded = p.mu.answered
}

// buildLeaderReport returns this proxy's report on the leader: how long it has not responded, its
// flush LSN and its synchronous standbys. Time during or before this process's latest stall does
// not count as unresponsive; the caller passes the time at which that stall ended.
func (p *probe) buildLeaderReport(on clusterTimeline, now, lastStallEnd topology.Instant, interval time.Duration) Sight {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.reported = on
	s := Sight{Leader: p.address, Timeline: on.timeline, Sync: p.mu.syncs[on]}
	if p.mu.System == on.system && p.mu.Timeline == on.timeline && !p.mu.Follower {
		s.End = p.mu.Wrote
	}
	since := max(p.mu.answered, p.mu.began, lastStallEnd)
	if silent := now.Since(since); p.mu.began != 0 && silent > 2*interval {
		s.Silent = silent
	}
	s.Unanswered = now.Since(p.mu.answered) > 2*interval
	s.addCommitProblem(p.commits.currentProblem(now), now.Since(p.mu.recorded))
	return s
}

// requestHealthCheck requests a health check as soon as possible.
func (p *probe) requestHealthCheck() {
	select {
	case p.wake <- struct{}{}:
	default: // a request is already pending
	}
}

// run checks the node, reconnecting as needed, until ctx ends.
func (p *probe) run(ctx context.Context) {
	p.mu.Lock()
	p.mu.began = topology.Now()
	p.mu.Unlock()
	for ctx.Err() == nil {
		checks, err := p.connectAndRunHealthChecks(ctx)
		if ctx.Err() != nil {
			return
		}
		if checks > 1 && !isTimeout(err) {
			continue // an administrator may have terminated the connection; reconnect at once
		}
		p.recordFailure(err)
		p.sleepUntilNextCheck(ctx)
	}
}

func isTimeout(err error) bool {
	var e net.Error
	return errors.Is(err, context.DeadlineExceeded) || errors.As(err, &e) && e.Timeout()
}

func (p *probe) recordFailure(err error) {
	p.mu.Lock()
	p.mu.Node = p.mu.Without(topology.Now(), classifyCheckFailure(err), firstLine(err))
	if isServerAlive(err) {
		p.mu.answered = topology.Now()
	}
	p.mu.Unlock()
	p.r.wakeMainLoop()
}

// classifyCheckFailure returns the kind of failure that a health check's error indicates.
func classifyCheckFailure(err error) Silence {
	var refused *pgconn.PgError
	switch {
	case errors.As(err, &refused), err == errAmbiguous:
		return Refused
	case errors.Is(err, syscall.ECONNREFUSED):
		return Closed
	default:
		return Mute
	}
}

// isServerAlive reports whether err came from a running server, such as "too many connections".
// Such a server is not lost. The errors of a server that is starting or stopping (57P01 to 57P03)
// do not count, nor do those of a full disk. Other errors may concern only the monitor's role or database.
func isServerAlive(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return err == errAmbiguous
	}
	return !isDiskFull(err) && !strings.HasPrefix(refused.Code, "57P")
}

func isDiskFull(err error) bool {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	// Older servers have no SQLSTATE for the first message. With dynamic_shared_memory_type = mmap, the second has a wrong one.
	return ok && (refused.Code == "53100" || refused.Code == "XX000" && strings.HasPrefix(refused.Message, "could not write init file") ||
		refused.Code == "58P01" && strings.HasPrefix(refused.Message, "could not resize shared memory segment"))
}

func firstLine(err error) string {
	if wrapper, ok := errors.AsType[*pgconn.ConnectError](err); ok {
		err = wrapper.Unwrap()
	}
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}

// connectAndRunHealthChecks opens a connection and checks the node over it, until a check fails or the
// connection should be replaced. It returns the number of successful checks.
func (p *probe) connectAndRunHealthChecks(ctx context.Context) (checks int, err error) {
	if _, ambiguous := p.startTimeFromLagMonitor(); ambiguous {
		return 0, errAmbiguous
	}
	dialing, cancel := context.WithTimeout(ctx, p.r.o.Timeout)
	defer cancel()
	conn, err := p.r.connect(dialing, p.address, parameters{"lock_timeout": servers.HealthCheckLockTimeout(p.r.o.Timeout)})
	if err != nil {
		return 0, err
	}
	defer pgops.CloseConn(conn)
	p.patroni.Store(p.r.o.Mode == Observe && isStartedByPatroni(dialing, conn))
	p.replay = servers.ReplayTimeline{} // the address may lead to a different server now
	if p.initialized, err = queryInitializationTime(dialing, conn); conn.IsClosed() || servers.IsLockTimeout(err) {
		return 0, err
	}
	var checkpoint int64 // stays 0 if the server refuses the query
	if err := conn.QueryRow(dialing, servers.CheckpointQuery).Scan(&checkpoint); conn.IsClosed() || servers.IsLockTimeout(err) {
		return 0, err
	}
	p.checkpoint = lsn.LSN(checkpoint)
	for opened := time.Now(); !isReplicationConnExpired(conn, opened) && (checks < 2 || !p.reconnect.Swap(false) && !p.lagMonitorSeesOtherServer()); checks++ {
		switch err := p.runHealthCheck(ctx, conn); {
		case servers.IsLockTimeout(err):
			p.recordFailure(err) // the connection stays, because a login would wait for that lock in silence
		case err != nil:
			return checks, err
		default:
			if hasStatisticsCollector(conn) {
				p.refreshArchiverStatus(ctx)
			}
			p.updateTimelineHistory(ctx)
			p.r.wakeMainLoop()
		}
		if !p.sleepUntilNextCheck(ctx) {
			return checks, ctx.Err()
		}
	}
	return checks, nil
}

// sleepUntilNextCheck waits until the next check is due or requested. It returns false if ctx has
// ended.
func (p *probe) sleepUntilNextCheck(ctx context.Context) bool {
	pause := p.r.checkInterval()
	if p.fastPolling.Load() {
		pause = min(pause, fastInterval)
	}
	if p.r.standbyMissing.Load() {
		pause = min(pause, p.r.o.Timeout/checksPerTimeout)
	}
	t := time.NewTimer(pause)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
	case <-p.wake:
	}
	return true
}

// checksPerTimeout is the number of health checks per failover timeout while durability is sync and
// a follower is not streaming. At the default timeout this keeps the list of the leader's standbys
// at most 100 ms old. A server can start and catch up in about that time.
const checksPerTimeout = 30

// restoreCondition is true while replay waits for restore_command. That has no wait event before PostgreSQL 15.
const restoreCondition = `EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND COALESCE(wait_event = 'RestoreCommand', true))`

// standbyCondition is true for a WAL sender that may confirm a commit. A proxy's WAL stream never reports a flush LSN,
// nor does pg_basebackup without a slot.
const standbyCondition = `state IS DISTINCT FROM 'backup' AND (flush_lsn IS NOT NULL OR application_name <> '` + servers.StreamName + `'
 AND (application_name <> 'pg_basebackup' OR EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid)))`

// A health check runs these two queries in order. If the first finds no WAL receiver, the LSNs from
// the second are final.
var (
	receiverQuery = `SELECT r.pid IS NOT NULL AND r.status IS DISTINCT FROM 'connecting', r.status IS NOT DISTINCT FROM 'streaming',
 COALESCE(r.sender_host, ''), COALESCE(r.sender_port, 0), COALESCE(r.received_tli, 0), COALESCE(r.written_lsn - '0/0', 0)::bigint,
 COALESCE(EXTRACT(EPOCH FROM clock_timestamp() - r.last_msg_receipt_time), 0)::float8,
 CASE WHEN pg_has_role('pg_read_all_settings', 'USAGE') THEN current_setting('primary_conninfo') ELSE '' END,
 current_setting('cluster_name'), current_setting('synchronous_standby_names'),
 CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END, current_setting('recovery_min_apply_delay') <> '0',
 COALESCE((SELECT setting = 'on' AND sourcefile LIKE '%/postgresql.auto.conf' FROM pg_settings WHERE name = 'default_transaction_read_only'), false),
 current_setting('primary_slot_name'),
 COALESCE((SELECT array_agg(slot_name::text) FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active AND restart_lsn IS NOT NULL), '{}'),
 COALESCE((SELECT min(slot_name::text) FROM pg_replication_slots WHERE starts_with(slot_name::text, '` + markerSlotPrefix + `')), ''),
 (EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000)::bigint,
 current_setting('port')::int, COALESCE(host(inet_server_addr()), ''), COALESCE(current_setting('synchronized_standby_slots', true), ''),
 EXTRACT(EPOCH FROM current_setting('wal_receiver_timeout')::interval)::float8,
 concat(current_setting('recovery_target'), current_setting('recovery_target_lsn'), current_setting('recovery_target_name'),
  current_setting('recovery_target_time'), current_setting('recovery_target_xid')) <> '',
 current_setting('recovery_target_timeline') <> 'latest', pg_is_in_recovery() AND ` + conflictCondition + `,
 pg_is_in_recovery() AND ` + restoreCondition + `, ` + formatLimitsExpression() + `
 FROM (SELECT 1) AS one LEFT JOIN pg_stat_wal_receiver AS r ON true`

	positionQuery = `SELECT follower, system_identifier, timeline_id::bigint,
 (CASE WHEN follower THEN timeline_id
  ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END)::bigint,
 COALESCE(CASE WHEN follower THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0', 0)::bigint,
 COALESCE(CASE WHEN follower THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END - '0/0', 0)::bigint,
 follower AND pg_last_wal_receive_lsn() IS NULL, (EXTRACT(EPOCH FROM clock_timestamp()) * 1000000)::bigint,
 COALESCE((SELECT json_agg(json_build_object('PID', pid, 'Name', application_name, 'Host', COALESCE(host(client_addr), ''),
  'Flushed', COALESCE(flush_lsn - '0/0', 0),
  'Replayed', COALESCE(replay_lsn - '0/0', 0),  'Sync', COALESCE(sync_state IN ('sync', 'quorum'), false))) FROM pg_stat_replication
  WHERE ` + standbyCondition + `), '[]')::text,
 current_setting('archive_mode') <> 'off', current_setting('restore_command') <> '', (` + LogicalSlotsQuery + `), ARRAY(` + usableSlotsQuery + `)
 FROM (SELECT pg_is_in_recovery() AS follower OFFSET 0) AS node, pg_control_system(), pg_control_checkpoint()`
)

// runHealthCheck runs one health check and records the result.
func (p *probe) runHealthCheck(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, p.r.o.Timeout)
	defer cancel()
	n := Node{Address: p.address, Seen: topology.Now(), Initialized: p.initialized, Checkpoint: p.checkpoint}
	var senderPort int
	var receiverTimeline, timeline, streamed, received, replayed, system int64
	var messageAge, receiverTimeout float64
	var info, cluster string
	err := conn.QueryRow(ctx, receiverQuery).Scan(&n.Receiving, &n.Streaming, &n.Sender, &senderPort, &receiverTimeline, &streamed,
		&messageAge, &info, &cluster, &n.Names, &n.Held, &n.Delayed, &n.Fenced, &n.Slot, &n.Unused,
		&n.Identity.Mark, &n.Identity.Run, &n.Port, &n.Host, &n.Awaited, &receiverTimeout, &n.HasTarget, &n.fixedTimeline,
		&n.Conflicted, &n.Restoring, &n.limits)
	if err != nil {
		return err
	}
	var senders, slots string
	err = conn.QueryRow(ctx, positionQuery).Scan(&n.Follower, &system, &n.checkpointTimeline, &timeline, &received, &replayed, &n.Unread, &n.Clock, &senders,
		&n.archives, &n.restores, &slots, &n.usableSlots)
	if err != nil {
		return err
	}
	if err := errors.Join(json.Unmarshal([]byte(senders), &n.Senders), json.Unmarshal([]byte(slots), &n.LogicalSlots)); err != nil {
		return err
	}
	if err := p.addArchiverStatus(ctx, conn, &n); err != nil {
		return err
	}
	if p.r.o.Sync {
		err := n.checkNamesPending(new(p.snapshot()), func() (busy bool, err error) {
			err = conn.QueryRow(ctx, checkpointerBusyQuery).Scan(&busy)
			return busy, err
		})
		if err != nil {
			return err
		}
	}
	n.Identity.Port = n.Port
	n.System = uint64(system) // PostgreSQL returns the identifier as a signed bigint
	n.Timeline = uint32(max(timeline, receiverTimeline))
	n.streamed, n.Received, n.Replayed = lsn.LSN(streamed), lsn.LSN(received), lsn.LSN(replayed)
	n.Heard = time.Duration(messageAge * float64(time.Second))
	n.ReceiverTimeout = time.Duration(receiverTimeout * float64(time.Second))
	if senderPort == n.Port && isOwnAddress(n.Sender, n.Host) {
		n.Streaming, n.Receiving = false, false // the node streams from itself, so it receives nothing
	}
	if n.Sender != "" {
		n.Sender = net.JoinHostPort(n.Sender, strconv.Itoa(senderPort))
	}
	c, err := pgops.ParseConninfo(info)
	n.invalidConninfo = err != nil // the server cannot stream, but a failover may need its WAL
	n.Upstream, n.CatchUpFrom = c.Address(), c.CatchUpSource()
	n.QuietedIn, n.Quieted = c.ReceiverStoppedEpoch()
	n.Name = c.Get("application_name")
	if n.Name == "" {
		n.Name = cluster
	}
	if n.Name == "" {
		n.Name = "walreceiver"
	}
	if n.Follower && p.r.agents.seesLeaderRunning(p.address, n.Seen) {
		return errAmbiguous // a failover would take this server for the restarted leader, and promote it
	}
	if n.Follower {
		n.Received = max(n.Received, n.Replayed)
		p.correctTimeline(ctx, &n)
	} else if mayBeCopy := p.r.o.MayBeLeaderCopy; mayBeCopy != nil && mayBeCopy(p.address, n.Identity.Run, n.Timeline) {
		return errAmbiguous // its LSNs would make the leader look restored
	}
	p.recordHealthCheck(n)
	if n.Follower {
		if err := p.r.grantLeaseOnFollower(ctx, conn, &n); conn.IsClosed() {
			return err
		}
		return nil
	}
	if err := p.r.grantLeaseOnServer(ctx, conn, &n); conn.IsClosed() {
		return err
	}
	return p.commits.check(ctx, conn)
}

// isOwnAddress reports whether host refers to the server itself, given the server's own IP address.
// A loopback host does, unless the server's own address is a different loopback address, as when
// several servers share a machine.
func isOwnAddress(host, serverIP string) bool {
	loopback := func(text string) bool { ip := net.ParseIP(text); return ip != nil && ip.IsLoopback() }
	return host != "" && (host == serverIP || host == "localhost" || host[0] == '/' || loopback(host) && !loopback(serverIP))
}

// recordHealthCheck merges the result of a successful health check into the probe's state.
func (p *probe) recordHealthCheck(n Node) {
	var others []Node
	if !n.Follower {
		others = (&Decree{Leader: p.address}).dedupNodes(p.r.snapshotNodes())
		p.r.standbyMissing.Store(p.r.o.Sync && slices.ContainsFunc(others, func(o Node) bool { return o.Address != p.address && !o.Streaming }))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	was := &p.mu.Node
	if !was.isReachable() || !was.Identity.hasSameStartTime(n.Identity) {
		delete(p.mu.refused, CreateMarkerSlot) // the attempt may have failed only because the server was lost
	}
	next := n.After(was)
	next.Followed = next.Followed || next.hasFollowerAmong(others)
	if p.mu.history == next.timelineOnServer() {
		next.setHistory(was.History, true)
	} else {
		p.mu.history = timelineOnServer{}
		next.setHistory(lsn.History{}, false)
	}
	on := clusterTimeline{n.System, n.Timeline}
	last, moved := p.mu.syncs[on], on != clusterTimeline{was.System, was.Timeline}
	if !n.Follower && moved && on == p.mu.reported { // Node.Wrote did not outlast the other timeline
		next.Regressed = n.hasLostWAL(last.Complete, last.Identity.Run)
	}
	if !n.Follower && !next.Regressed { // a failover needs the standbys of the leader as it was before
		if was.Follower || moved {
			last = Sync{}
		}
		p.mu.syncs = map[clusterTimeline]Sync{p.mu.reported: p.mu.syncs[p.mu.reported]}
		p.mu.syncs[on] = last.After(&n, was.Led, others)
	}
	p.mu.Node = next
	if !n.Follower && (p.mu.reported.system == 0 || n.System == p.mu.reported.system) { // another cluster may have taken the address
		p.mu.answered = topology.Now()
	}
}
