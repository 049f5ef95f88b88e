package failover

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/topology"
)

// executeStep carries out one action of the failover plan and waits until a health check shows its
// effect. If the node refuses, the refusal is recorded, and the plan continues without the action
// where that is safe.
func (r *Runner) executeStep(ctx context.Context, state *election.State, in *Input, s Step) error {
	ctx, cancel := context.WithTimeout(ctx, r.o.Timeout)
	defer cancel()
	switch s.Do {
	case Decide:
		return r.commitLeaderRecord(ctx, state, in, s)
	case Refuse:
		r.finishSwitchover(errors.New(s.Why))
		return nil
	case RecordChange:
		return r.recordLeaderChange(ctx, in)
	case RunFenceHook:
		r.startFenceHook(in, s)
		return nil
	}
	p := r.probeFor(s.Node)
	if p == nil {
		return nil // the node has just been removed from the configuration
	}
	err := r.executeOnNode(ctx, p, in, s)
	if errors.Is(err, errOtherServer) { // the address now leads to a different server than the one the action was planned for, so plan again
		p.requestHealthCheck()
		return err
	}
	if isTimeout(err) && p.snapshot().Follower {
		p.recordTimeout()
	}
	if err != nil && ctx.Err() == nil && r.hooks.hasFallbackHook(s.Do) {
		slotErr := r.ensureSlotBeforeHook(ctx, in.nodeAt(s.Node), s)
		if slotErr == nil {
			r.startFallbackHook(p, in, s, err)
			return nil
		}
		err = slotErr
	}
	// A server with a hung disk or an error in its configuration accepts connections, but never applies
	// ALTER SYSTEM. Retrying at once would keep the coordinator from all other steps.
	if err != nil && (!isTimeout(err) || (s.Do == ReadOnly || s.Do == RepointNode || s.Do == StopReceiver) && in.Decree.Leader != "") {
		p.recordFailedAction(s.Do, describeFailedAction(err))
	}
	return r.awaitEffect(ctx, p, s, err)
}

// awaitEffect waits until a health check shows the effect of a step, or for one check if the step has failed with err.
func (r *Runner) awaitEffect(ctx context.Context, p *probe, s Step, err error) error {
	// The server's processes reload settings one after another, so the backend that serves the
	// health checks may still have the old value. Check repeatedly.
	for deadline := topology.Now() + topology.Instant(r.o.Timeout/2); ; time.Sleep(time.Millisecond) {
		p.requestHealthCheck()
		if waitErr := p.awaitHealthCheck(ctx, topology.Now()); err != nil || waitErr != nil {
			return errors.Join(err, waitErr)
		}
		n := p.snapshot()
		if !n.isReachable() || s.tookEffect(&n) {
			return nil
		}
		if topology.Now() > deadline { // the setting may be overridden on the server's command line, or a hook may be slow
			p.recordFailedAction(s.Do, "it was done and has no effect yet")
			return nil
		}
	}
}

// connectionFailure begins the text in Node.Refused for an action that the server has not refused itself.
// A timeout does not count, because its early retries would hold up the other steps.
const connectionFailure = "the connection failed: "

func isConnectionFailure(refusal string) bool { return strings.HasPrefix(refusal, connectionFailure) }

func describeFailedAction(err error) string {
	refused, ok := errors.AsType[*pgconn.PgError](err)
	lost := ok && refused.SeverityUnlocalized == "FATAL" || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, new(*net.OpError))
	if (lost || errors.As(err, new(*pgconn.ConnectError))) && !isTimeout(err) {
		return connectionFailure + firstLine(err)
	}
	return firstLine(err)
}

// tookEffect reports whether the state of n shows the effect of the step.
func (s *Step) tookEffect(n *Node) bool {
	switch s.Do {
	case StopReceiver:
		return n.Quieted
	case ReadOnly:
		return n.Fenced
	case ResumeReplay:
		return !n.Held
	case PromoteNode:
		return !n.Follower
	case PrepareLeader:
		return !n.Fenced && n.Names == s.To
	case RepointNode:
		return n.Upstream == s.To
	case CatchUp:
		return n.CatchUpFrom == s.To
	case DropSlot:
		return !slices.Contains(n.Unused, s.To)
	case CreateMarkerSlot:
		return n.Identity.Mark != "" && n.Identity.Mark != s.To
	case SetStandbySlots:
		return n.Awaited == s.To
	default:
		return true
	}
}

// awaitHealthCheck waits until the node has had a health check that began at or after the given instant,
// or is unreachable. The next decision then sees the effect of the last action.
func (p *probe) awaitHealthCheck(ctx context.Context, since topology.Instant) error {
	for {
		n := p.snapshot()
		if n.Seen >= since || n.Failed != "" {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Millisecond):
		}
	}
}

func (r *Runner) probeFor(address string) *probe {
	for _, p := range r.allProbes() {
		if p.address == address {
			return p
		}
	}
	return nil
}

// executeOnNode runs the SQL for a step on the step's node.
func (r *Runner) executeOnNode(ctx context.Context, p *probe, in *Input, s Step) error {
	return r.withVerifiedConn(ctx, s.Node, in.nodeAt(s.Node).serverStartTime(), func(conn *pgx.Conn) error {
		switch s.Do {
		case StopReceiver:
			return detachFollower(ctx, conn, in.Decree.Epoch)
		case RepointNode:
			if err := r.ensureSlotOnLeader(ctx, conn, s.To); err != nil {
				return err
			}
			return editPrimaryConninfo(ctx, conn, func(c pgops.Conninfo) (pgops.Conninfo, error) { return c.WithAddress(s.To) })
		case CatchUp:
			return r.startCatchUp(ctx, conn, s.To)
		case ReadOnly:
			return setReadOnly(ctx, conn, in.Decree.Leader != "")
		case FlushWAL:
			if _, err := r.agents.detectAgentSession(ctx, conn, s.Node); err != nil {
				return err
			}
			end, err := pgops.ForceFlush(ctx, conn)
			r.mark = end
			return err
		case DropSlot:
			r.o.Log.Info("failover: "+s.Why, "node", s.Node, "slot", s.To)
			_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1 AND NOT active", s.To)
			return err
		case ResumeReplay:
			return resumeReplay(ctx, conn)
		case PromoteNode:
			err := promoteNode(ctx, conn, in.Decree.Epoch, in.nodeAt(s.Node))
			r.recordPromotionRequest(in.nodeAt(s.Node), err)
			return err
		case PrepareLeader:
			return prepareLeaderForWrites(ctx, conn, s.To, in.Sync)
		case CreateMarkerSlot:
			return createServerIdentitySlot(ctx, conn, s.To)
		case WakeFollower:
			p.recordWake()
			return reloadConfig(ctx, conn)
		case EndConflict:
			return r.endConflict(ctx, conn, s.Node)
		case SetStandbySlots:
			return alterSystem(ctx, conn, "synchronized_standby_slots", s.To)
		default:
			return fmt.Errorf("unknown action %v", s.Do)
		}
	})
}

// withConn calls f with a new connection to the server that was last seen at address.
func (r *Runner) withConn(ctx context.Context, address string, f func(*pgx.Conn) error) error {
	return r.withVerifiedConn(ctx, address, r.lastSeenServerStartTime(address), f)
}

// withVerifiedConn calls f with a new connection to address. It fails if the server there does not
// have the expected start time; 0 accepts any server.
func (r *Runner) withVerifiedConn(ctx context.Context, address string, wantStartTime int64, f func(*pgx.Conn) error) error {
	conn, err := r.connectVerifyingStartTime(ctx, address, "", wantStartTime)
	if err != nil {
		return err
	}
	defer pgops.CloseConn(conn)
	return f(conn)
}

// detachedCondition is true if primary_conninfo contains the parameter.
const detachedCondition = "strpos(current_setting('primary_conninfo'), $1) > 0"

// detachFollower stops a follower's WAL receiver, after which it can be chosen. The choice is final, so this first runs
// the promotion's condition: the follower may keep a failed leader's lock on a catalog that only new connections need.
func detachFollower(ctx context.Context, conn *pgx.Conn, epoch uint64) error {
	host := pgops.UnreachableHostForEpoch(epoch)
	if _, err := conn.Exec(ctx, "SELECT WHERE "+detachedCondition, host); err != nil {
		return err
	}
	return editPrimaryConninfo(ctx, conn, func(c pgops.Conninfo) (pgops.Conninfo, error) { return c.WithHost(host, ""), nil })
}

// editPrimaryConninfo applies the change function to a follower's primary_conninfo, and stores the
// result if it differs.
func editPrimaryConninfo(ctx context.Context, conn *pgx.Conn, change func(pgops.Conninfo) (pgops.Conninfo, error)) error {
	var text string
	if err := conn.QueryRow(ctx, "SELECT current_setting('primary_conninfo')").Scan(&text); err != nil {
		return err
	}
	c, _ := pgops.ParseConninfo(text) // an invalid value loses the words that are not keywords
	c, err := change(c)
	if err != nil {
		return err
	}
	if c.String() == text {
		return nil
	}
	if err := alterSystem(ctx, conn, "primary_conninfo", c.String()); err != nil {
		return err
	}
	return terminateOutdatedSlotSync(ctx, conn)
}

// terminateOutdatedSlotSync ends a slot synchronization worker that has the former primary_conninfo. It would exit by itself,
// but not while it waits for a vanished leader, and then it can block a promotion. Only a superuser may terminate it.
func terminateOutdatedSlotSync(ctx context.Context, conn *pgx.Conn) error {
	if conn.PgConn().ParameterStatus("is_superuser") != "on" {
		return nil
	}
	_, err := conn.Exec(ctx, `SET LOCAL lock_timeout = '100ms'; SELECT pg_terminate_backend(pid) FROM pg_stat_activity
 WHERE backend_type = 'slotsync worker' AND backend_start < pg_conf_load_time()`)
	if servers.IsLockTimeout(err) {
		return nil // a failed leader's lock on a catalog ends only with the failover
	}
	return err
}

// alterSystem sets a parameter with ALTER SYSTEM and waits until the server has reloaded it. A nil
// value resets the parameter.
func alterSystem(ctx context.Context, conn *pgx.Conn, name string, value any) error {
	statement := "ALTER SYSTEM RESET " + name
	if value != nil {
		// Internal connections have standard_conforming_strings on, and no encoding in which a quote
		// can be part of another character. pgconn's EscapeString accepts only UTF8.
		quoted := strings.ReplaceAll(value.(string), "'", "''")
		statement = "ALTER SYSTEM SET " + name + " = '" + quoted + "'"
	}
	if _, err := conn.Exec(ctx, statement); err != nil {
		return err
	}
	return reloadConfig(ctx, conn)
}

// reloadConfig makes the server reload its configuration and waits until conn's backend has done
// so. The postmaster reloads before it signals its children.
func reloadConfig(ctx context.Context, conn *pgx.Conn) error {
	var before time.Time
	if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&before); err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, "SELECT pg_reload_conf()"); err != nil {
		return err
	}
	err := pgops.WaitUntil(ctx, conn, "SELECT pg_conf_load_time() > $1", before)
	if isTimeout(err) {
		return fmt.Errorf("%s: %w", reloadAdvice, err)
	}
	return err
}

const reloadAdvice = "a server applies no setting while its configuration has an error, so check its log"

// ensureSlotOnLeader reads primary_slot_name from the follower that conn is connected to, and makes
// sure that this slot exists on the leader.
func (r *Runner) ensureSlotOnLeader(ctx context.Context, conn *pgx.Conn, leader string) error {
	var name string
	if err := conn.QueryRow(ctx, "SELECT current_setting('primary_slot_name')").Scan(&name); err != nil || name == "" {
		return err
	}
	return r.withConn(ctx, leader, func(conn *pgx.Conn) error { return ensureSlot(ctx, conn, name) })
}

// ensureSlot creates a physical replication slot unless it exists. An invalidated slot is
// recreated, because PostgreSQL does not allow streaming from it.
func ensureSlot(ctx context.Context, conn *pgx.Conn, name string) error {
	_, err := conn.Exec(ctx, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
 WHERE slot_name = $1 AND slot_type = 'physical' AND wal_status = 'lost' AND NOT active`, name)
	if err == nil {
		_, err = conn.Exec(ctx, `SELECT pg_create_physical_replication_slot($1)
 WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)`, name)
	}
	return err
}

// createServerIdentitySlot gives the server a new marker slot: an unused replication slot whose random name
// identifies the server. It first drops the previous marker slot, whose name is given. It creates
// no slot if another coordinator has already created one.
func createServerIdentitySlot(ctx context.Context, conn *pgx.Conn, oldSlotName string) error {
	_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1", oldSlotName)
	if err != nil {
		return err
	}
	_, err = conn.Exec(ctx, `SELECT pg_create_physical_replication_slot($1)
 WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE starts_with(slot_name::text, $2))`, markerSlotPrefix+strings.ToLower(rand.Text()), markerSlotPrefix)
	return err
}

// terminateClients terminates the other client sessions; callers append conditions. Superuser sessions
// are skipped unless the role is a superuser, because the attempt would fail the whole statement.
const terminateClients = `SELECT pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid
 WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
 AND (NOT r.rolsuper OR (SELECT rolsuper FROM pg_roles WHERE rolname = current_user))`

// setReadOnly turns on default_transaction_read_only on a former leader. This is only a safeguard,
// since a client can still request READ WRITE.
//
// If terminate is set, it also terminates client sessions. The caller sets it only once another
// node leads: during a switchover the sessions belong to the proxies, which have stopped writing.
func setReadOnly(ctx context.Context, conn *pgx.Conn, terminate bool) error {
	if err := alterSystem(ctx, conn, "default_transaction_read_only", "on"); err != nil || !terminate {
		return err
	}
	_, err := conn.Exec(ctx, terminateClients+" AND application_name NOT LIKE 'lsnproxy-%'")
	return err
}

// resumeReplay resumes a follower's paused replay. It leaves recovery_min_apply_delay unchanged: a
// promotion ignores the delay, and the server should be delayed again if it later follows.
func resumeReplay(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "SELECT pg_wal_replay_resume()")
	return err
}

// promoteNode promotes a follower and waits until it has left recovery. PostgreSQL first replays
// all received WAL.
//
// The statement may reach the server late, because of a frozen process or a slow network, when
// another coordinator has made other decisions. So the statement promotes only if the node's WAL
// receiver is still stopped for this epoch. If the receiver cannot be stopped, it promotes only if
// the replay LSN is unchanged since the last health check; following another leader would have
// advanced it. Otherwise nothing happens, and the next check shows why.
func promoteNode(ctx context.Context, conn *pgx.Conn, epoch uint64, n *Node) error {
	statement, arg := "SELECT pg_promote(false) WHERE "+detachedCondition, "host='"+pgops.UnreachableHostForEpoch(epoch)+"'"
	if n.Refused[StopReceiver] != "" {
		statement, arg = "SELECT pg_promote(false) WHERE pg_last_wal_replay_lsn() = $1::text::pg_lsn", n.Replayed.String()
	}
	tag, err := conn.Exec(ctx, statement, arg)
	var refused *pgconn.PgError
	if errors.As(err, &refused) && refused.Code == sqlstate.ObjectNotInPrerequisiteState {
		err = nil // "recovery is not in progress": already promoted
	}
	if err != nil || refused == nil && tag.RowsAffected() == 0 {
		return markRefusedPromotion(err)
	}
	if err := keepSummarizerAwake(ctx, conn); err != nil {
		return err
	}
	return pgops.WaitUntil(ctx, conn, "SELECT NOT pg_is_in_recovery()")
}

// keepSummarizerAwake reloads a server that has summarize_wal until it is promoted. With archiving, a promotion
// waits for the WAL summarizer, which sleeps for up to 30 s on a quiet server.
func keepSummarizerAwake(ctx context.Context, conn *pgx.Conn) error {
	var summarizes bool
	if err := conn.QueryRow(ctx, `SELECT current_setting('summarize_wal', true) IS NOT DISTINCT FROM 'on'
 AND has_function_privilege('pg_reload_conf()', 'EXECUTE')`).Scan(&summarizes); err != nil || !summarizes {
		return err
	}
	for done := false; ; time.Sleep(200 * time.Millisecond) { // pg_sleep would hold a snapshot, which blocks replay
		if err := conn.QueryRow(ctx, "SELECT NOT pg_is_in_recovery() FROM pg_reload_conf()").Scan(&done); err != nil || done {
			return err
		}
	}
}

// prepareLeaderForWrites sets synchronous_standby_names to the given value and resets default_transaction_read_only.
// Without synchronous durability, the server leads even if it refuses the list, so it must not stay read-only then.
func prepareLeaderForWrites(ctx context.Context, conn *pgx.Conn, syncStandbyNames string, synchronous bool) error {
	var now string
	err := conn.QueryRow(ctx, "SELECT current_setting('synchronous_standby_names')").Scan(&now)
	if err == nil && now != syncStandbyNames {
		err = alterSystem(ctx, conn, "synchronous_standby_names", syncStandbyNames)
	}
	if err != nil && (synchronous || conn.IsClosed()) {
		return err
	}
	return cmp.Or(alterSystem(ctx, conn, "default_transaction_read_only", nil), err)
}

// commitLeaderRecord proposes the new leader record that the step contains, and waits until a majority of
// the voters has stored it.
func (r *Runner) commitLeaderRecord(ctx context.Context, state *election.State, in *Input, s Step) error {
	d := election.Decree{Epoch: s.Decree.Epoch, SystemID: s.Decree.System, Leader: s.Decree.Leader, Timeline: s.Decree.Timeline}
	if s.Decree.Change != nil {
		text, err := json.Marshal(s.Decree.Change)
		if err != nil {
			return err
		}
		d.Plan = text
	}
	if err := r.decider.Decide(ctx, state.Decree, d); err != nil {
		return err
	}
	if d.Leader != "" && d.Leader != in.Decree.Leader {
		r.outcome = s.Why
		r.counters.changes.Add(1)
		r.o.Log.Info("leader recorded", "node", d.Leader, "timeline", d.Timeline, "epoch", d.Epoch)
	}
	return nil
}
