package failover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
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

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// probe looks at one node, again and again, over a connection of its own.
type probe struct {
	r           *Runner
	address     string
	patroniURL  string             // http://host:port of Patroni's beside the node; "": none is asked
	cancel      context.CancelFunc // ends its goroutines
	fastPolling atomic.Bool
	wake        chan struct{} // one slot: look now

	// Of the goroutine that looks: what deep was told, and where the node was then.
	timelineQueriedAt lsn.LSN
	replayTimeline    uint32

	mu struct {
		sync.Mutex
		Node
		answered topology.Instant // when it answered last, and not as a follower; 0: never
		began    topology.Instant // when it was first looked at
		history  uint32           // the timeline whose history Switched is from
		sync     Sync             // when it last led
		refused  map[Do]refusal
		denial   string           // how the agent beside it denies that it leads; "" if it does not
		denied   topology.Instant // since when it has
	}
}

// refusal is why a node would not let something be done to it. It is tried again
// after a while: rights may have been granted.
type refusal struct {
	why string
	at  topology.Instant
}

// refusalTTL is how long a refusal is; one of what nothing hangs on for long, since each
// attempt is told of.
func refusalTTL(do Do) time.Duration {
	if do == CreateMarkerSlot || do == SetStandbySlots {
		return time.Hour
	}
	return 10 * time.Second
}

func newProbe(r *Runner, address, agent string) *probe {
	p := &probe{r: r, address: address, patroniURL: agent, wake: make(chan struct{}, 1)}
	p.mu.Address = address
	p.mu.refused = make(map[Do]refusal)
	return p
}

// snapshot is what the looks have shown so far.
func (p *probe) snapshot() Node {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.mu.Node
	n.Denial, n.Denied = p.mu.denial, p.mu.denied
	n.Refused = make(map[Do]string, len(p.mu.refused))
	now := topology.Now()
	maps.DeleteFunc(p.mu.refused, func(do Do, why refusal) bool { return now.Since(why.at) > refusalTTL(do) })
	for do, why := range p.mu.refused {
		n.Refused[do] = why.why
	}
	return n
}

// recordRefusal notes that something cannot be done to the node.
func (p *probe) recordRefusal(do Do, why string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.refused[do] = refusal{why, topology.Now()}
}

// clearRefusals forgets what was refused: under another decree something else is asked for. A
// follower may not have been pointed to a leader just because that one was gone.
func (p *probe) clearRefusals() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.mu.refused)
}

// resetSilence notes that the node was decreed the leader: it has not been silent as one so far.
func (p *probe) resetSilence() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.answered = topology.Now()
}

// leaderSight tells how the node, as the leader, looks from here. Silence before awake does
// not count.
func (p *probe) leaderSight(timeline uint32, now, awake topology.Instant, interval time.Duration) Sight {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := Sight{Leader: p.address, Timeline: timeline, Sync: p.mu.sync}
	if p.mu.Timeline == timeline && !p.mu.Follower {
		s.End = p.mu.Received
	}
	since := max(p.mu.answered, p.mu.began, awake)
	if silent := now.Since(since); p.mu.began != 0 && silent > 2*interval {
		s.Silent = silent
	}
	return s
}

// requestCheck asks for a look as soon as possible.
func (p *probe) requestCheck() {
	select {
	case p.wake <- struct{}{}:
	default: // it has been told already
	}
}

// run looks over one connection after another until ctx ends.
func (p *probe) run(ctx context.Context) {
	p.mu.Lock()
	p.mu.began = topology.Now()
	p.mu.Unlock()
	for ctx.Err() == nil {
		checks, err := p.pollConnection(ctx)
		if ctx.Err() != nil {
			return
		}
		if checks > 1 && !isTimeout(err) {
			continue // it may have been ended by an administrator; try again at once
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
	p.mu.Node = p.mu.Without(topology.Now(), classifySilence(err), firstLine(err))
	if isServerAlive(err) {
		p.mu.answered = topology.Now()
	}
	p.mu.Unlock()
	p.wakeRunner()
}

// classifySilence tells what an error says of whether there is a server.
func classifySilence(err error) Silence {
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

// isServerAlive reports whether it was a server at work that refused: one with too many
// connections, for one, is not lost. One that starts or stops (57P01 to 57P03) does not
// take part.
func isServerAlive(err error) bool {
	var refused *pgconn.PgError
	return err == errAmbiguous || errors.As(err, &refused) && !strings.HasPrefix(refused.Code, "57P")
}

func firstLine(err error) string {
	var wrapper *pgconn.ConnectError
	if errors.As(err, &wrapper) {
		err = wrapper.Unwrap()
	}
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}

// wakeRunner wakes the runner.
func (p *probe) wakeRunner() {
	select {
	case p.r.wake <- struct{}{}:
	default:
	}
}

// pollConnection looks over one connection until it fails, and tells how often.
func (p *probe) pollConnection(ctx context.Context) (checks int, err error) {
	if _, ambiguous := p.watcherServer(); ambiguous {
		return 0, errAmbiguous
	}
	dialing, cancel := context.WithTimeout(ctx, p.r.o.Timeout)
	defer cancel()
	conn, err := p.r.connect(dialing, p.address, "")
	if err != nil {
		return 0, err
	}
	defer CloseConn(conn)
	p.timelineQueriedAt, p.replayTimeline = 0, 0 // another server may be there now
	for opened := time.Now(); !heldWALSenderTooLong(conn, opened) && (checks < 2 || !p.watcherMovedOn()); checks++ {
		if err := p.check(ctx, conn); err != nil {
			return checks, err
		}
		p.updateSwitchPoint(ctx)
		p.wakeRunner()
		if !p.sleepUntilNextCheck(ctx) {
			return checks, ctx.Err()
		}
	}
	return checks, nil
}

// sleepUntilNextCheck pauses until the next look; false when ctx has ended.
func (p *probe) sleepUntilNextCheck(ctx context.Context) bool {
	pause := p.r.interval()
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

// checksPerTimeout is how often within Settings.Timeout nodes are looked at while a follower is away
// and durability is sync. What the leader streams to when it is lost should be known to a
// tenth of a second: a server takes as long to start and to catch up.
const checksPerTimeout = 30

// cachedReplayTimeline is the timeline that a follower without a receiver replays, which may be a newer
// one than any look has shown: its leader may have been lost right after it led it there.
// It is asked for again when the follower has replayed more.
func (p *probe) cachedReplayTimeline(ctx context.Context, n *Node) uint32 {
	if !n.Receiving && p.timelineQueriedAt != n.Replayed {
		p.timelineQueriedAt, p.replayTimeline = n.Replayed, p.queryReplayTimeline(ctx, n.Identity.Run)
	}
	return p.replayTimeline
}

// queryReplayTimeline asks a follower for the timeline it replays, which only IDENTIFY_SYSTEM
// tells when there is no receiver ("Streaming Replication Protocol" in the manual). 0
// if the login may not replicate.
func (p *probe) queryReplayTimeline(ctx context.Context, run int64) uint32 {
	conn, err := p.r.connectToRun(ctx, p.address, "database", run)
	if err != nil {
		return 0
	}
	defer CloseConn(conn)
	results, err := conn.PgConn().Exec(ctx, "IDENTIFY_SYSTEM").ReadAll()
	if err != nil || len(results) == 0 || len(results[0].Rows) == 0 {
		return 0
	}
	timeline, _ := strconv.ParseUint(string(results[0].Rows[0][1]), 10, 32)
	return uint32(timeline)
}

// updateSwitchPoint finds out where a leader's timeline began, once. It leaves time to look whether the leader lives.
func (p *probe) updateSwitchPoint(ctx context.Context) {
	n := p.snapshot()
	p.mu.Lock()
	known := p.mu.history == n.Timeline
	p.mu.Unlock()
	if n.Follower || n.Timeline < 2 || known {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.r.o.Timeout/2)
	defer cancel()
	end, err := p.r.querySwitchPoint(ctx, p.address, n.Timeline)
	if isTimeout(err) || err == errOtherServer {
		return // it is asked again after the next look
	}
	if err != nil {
		p.r.o.Log.Warn("the timeline history cannot be read", "node", p.address, "error", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.history, p.mu.Switched, p.mu.Asked = n.Timeline, end, false
}

func (r *Runner) querySwitchPoint(ctx context.Context, address string, timeline uint32) (lsn.LSN, error) {
	conn, err := r.connectToRun(ctx, address, "database", r.probedRun(address))
	if err != nil {
		return 0, err
	}
	defer CloseConn(conn)
	results, err := conn.PgConn().Exec(ctx, fmt.Sprintf("TIMELINE_HISTORY %d", timeline)).ReadAll()
	if err != nil {
		return 0, err
	}
	if len(results) == 0 || len(results[0].Rows) == 0 {
		return 0, errors.New("no history was sent")
	}
	h, err := lsn.ParseHistory(timeline, results[0].Rows[0][1])
	if err != nil || len(h.Ancestors) == 0 {
		return 0, err
	}
	return h.Ancestors[len(h.Ancestors)-1].End, nil
}

// What follows is asked in two statements, the receiver first: a receiver that is
// gone by then writes nothing after the positions were taken.
const (
	receiverQuery = `SELECT r.pid IS NOT NULL AND r.status IS DISTINCT FROM 'connecting', r.status IS NOT DISTINCT FROM 'streaming',
 COALESCE(r.sender_host, ''), COALESCE(r.sender_port, 0), COALESCE(r.received_tli, 0),
 COALESCE(EXTRACT(EPOCH FROM clock_timestamp() - r.last_msg_receipt_time), 0)::float8,
 CASE WHEN pg_has_role('pg_read_all_settings', 'USAGE') THEN current_setting('primary_conninfo') ELSE '' END,
 current_setting('cluster_name'), current_setting('synchronous_standby_names'),
 CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END, current_setting('recovery_min_apply_delay') <> '0',
 COALESCE((SELECT setting = 'on' AND sourcefile LIKE '%/postgresql.auto.conf' FROM pg_settings WHERE name = 'default_transaction_read_only'), false),
 current_setting('primary_slot_name'),
 COALESCE((SELECT array_agg(slot_name::text) FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active AND restart_lsn IS NOT NULL), '{}'),
 COALESCE((SELECT min(slot_name::text) FROM pg_replication_slots WHERE starts_with(slot_name::text, '` + markerSlotPrefix + `')), ''),
 (EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000)::bigint,
 current_setting('port')::int, COALESCE(host(inet_server_addr()), ''), COALESCE(current_setting('synchronized_standby_slots', true), '')
 FROM (SELECT 1) AS one LEFT JOIN pg_stat_wal_receiver AS r ON true`

	positionQuery = `SELECT follower, system_identifier,
 (CASE WHEN follower THEN (pg_control_checkpoint()).timeline_id
  ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END)::bigint,
 COALESCE(CASE WHEN follower THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0', 0)::bigint,
 COALESCE(CASE WHEN follower THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END - '0/0', 0)::bigint,
 follower AND pg_last_wal_receive_lsn() IS NULL, (EXTRACT(EPOCH FROM clock_timestamp()) * 1000000)::bigint,
 COALESCE((SELECT json_agg(json_build_object('PID', pid, 'Name', application_name, 'Host', COALESCE(host(client_addr), ''),
  'Flushed', COALESCE(flush_lsn - '0/0', 0),
  'Replayed', COALESCE(replay_lsn - '0/0', 0),  'Sync', COALESCE(sync_state IN ('sync', 'quorum'), false))) FROM pg_stat_replication
  WHERE state IS DISTINCT FROM 'backup' AND (application_name <> '` + servers.StreamName + `' OR flush_lsn IS NOT NULL)), '[]')::text
 FROM (SELECT pg_is_in_recovery() AS follower OFFSET 0) AS node, pg_control_system()`
)

// check looks once.
func (p *probe) check(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, p.r.o.Timeout)
	defer cancel()
	n := Node{Address: p.address, Seen: topology.Now()}
	var senderPort int
	var receiverTimeline, timeline, received, replayed, system int64
	var heard float64
	var info, cluster string
	err := conn.QueryRow(ctx, receiverQuery).Scan(&n.Receiving, &n.Streaming, &n.Sender, &senderPort, &receiverTimeline,
		&heard, &info, &cluster, &n.Names, &n.Held, &n.Delayed, &n.Fenced, &n.Slot, &n.Unused,
		&n.Identity.Mark, &n.Identity.Run, &n.Port, &n.Host, &n.Awaited)
	if err != nil {
		return err
	}
	var senders string
	err = conn.QueryRow(ctx, positionQuery).Scan(&n.Follower, &system, &timeline, &received, &replayed, &n.Unread, &n.Clock, &senders)
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(senders), &n.Senders); err != nil {
		return err
	}
	n.System = uint64(system) // a bigint that is printed signed
	n.Timeline = uint32(max(timeline, receiverTimeline))
	n.Received, n.Replayed = lsn.LSN(received), lsn.LSN(replayed)
	n.Heard = time.Duration(heard * float64(time.Second))
	if senderPort == n.Port && isOwnAddress(n.Sender, n.Host) {
		n.Streaming, n.Receiving = false, false // from itself, so that nothing ever comes
	}
	if n.Sender != "" {
		n.Sender = net.JoinHostPort(n.Sender, strconv.Itoa(senderPort))
	}
	c, err := ParseConninfo(info)
	if err != nil {
		return fmt.Errorf("%s: %w", p.address, err)
	}
	n.Upstream = c.Address()
	n.QuietedIn, n.Quieted = c.DetachedEpoch()
	n.Name = c.Get("application_name")
	if n.Name == "" {
		n.Name = cluster
	}
	if n.Name == "" {
		n.Name = "walreceiver"
	}
	if n.Follower {
		n.Received = max(n.Received, n.Replayed)
		n.Timeline = max(n.Timeline, p.cachedReplayTimeline(ctx, &n))
	}
	p.recordCheck(n)
	return nil
}

// isOwnAddress reports whether a server finds itself at host, where own is its address. A loopback
// address is its own host's; but where own is one, too, servers may have one each.
func isOwnAddress(host, own string) bool {
	loopback := func(text string) bool { ip := net.ParseIP(text); return ip != nil && ip.IsLoopback() }
	return host != "" && (host == own || host == "localhost" || host[0] == '/' || loopback(host) && !loopback(own))
}

// recordCheck takes in what a look has shown.
func (p *probe) recordCheck(n Node) {
	var others []Node
	if !n.Follower {
		for _, o := range p.r.allProbes() {
			others = append(others, o.snapshot())
		}
		others = (&Decree{Leader: p.address}).dedupNodes(others)
		p.r.standbyMissing.Store(p.r.o.Sync && slices.ContainsFunc(others, func(o Node) bool { return o.Address != p.address && !o.Streaming }))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	was := &p.mu.Node
	if !n.Follower {
		if was.Follower || was.Timeline != n.Timeline || was.System != n.System {
			p.mu.sync = Sync{}
		} else if n.Timeline == p.mu.history {
			n.Switched = was.Switched
		}
		n.Asked = n.Timeline > 1 && n.Timeline != p.mu.history
		p.mu.sync = p.mu.sync.After(&n, was.Led, others)
	}
	p.mu.Node = n.After(was)
	if !n.Follower {
		p.mu.answered = topology.Now()
	}
}

// connect opens a connection to a node. replication is the startup parameter of that
// name: for "database" pg_hba.conf needs no entry but the one that lets us in anyway.
func (r *Runner) connect(ctx context.Context, address, replication string) (*pgx.Conn, error) {
	name, host, port, err := servers.Split(address)
	if err != nil {
		return nil, err
	}
	c, err := pgx.ParseConfig(baseConninfo)
	if err != nil {
		return nil, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, err
	}
	c.Host, c.Port, c.Fallbacks = host, uint16(number), nil
	login := r.login.Load()
	c.User, c.Password, c.Database = login.User, login.Password, r.o.Database
	dial := r.conns.dialer(address)
	c.DialFunc, c.AfterNetConnect = login.TLS.Dialer(name, dial), servers.Guard
	c.RuntimeParams = map[string]string{"application_name": "lsnproxy-failover", "statement_timeout": "0"}
	if replication != "" {
		c.RuntimeParams["replication"] = replication
	}
	conn, err := connectWithFallback(ctx, c)
	if err == nil || !login.TLS.Optional(name, err) {
		return conn, err
	}
	c.DialFunc = dial
	conn, plain := connectWithFallback(ctx, c)
	return conn, servers.Telling(err, plain)
}

// baseConninfo is what connect starts from, because pgx insists on a configuration it has
// parsed. It overrules what the environment holds for other clients.
const baseConninfo = `host=/ port=5432 user=x dbname=x passfile=/dev/null sslmode=disable sslcert='' sslkey='' sslrootcert=''
 connect_timeout=0 target_session_attrs=any channel_binding=prefer require_auth='' min_protocol_version=3.0 max_protocol_version=3.0`

// CloseConn closes within a moment, also when the node does not answer.
func CloseConn(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_ = conn.Close(ctx)
}
