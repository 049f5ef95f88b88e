package rejoin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// leaderConn is the connection to the leader that the server will follow.
type leaderConn struct {
	*Rejoin
	info           pgops.Conninfo // the connection string, completed from the environment
	conn           *pgx.Conn      // open during the whole rejoin, because a temporary slot ends with it
	history        history        // the leader's timeline and its ancestors
	historyText    []byte         // the file that history was read from
	limits         map[string]int // the leader's values of pgops.StandbyLimits
	tablespaceDirs []string       // the leader's tablespace directories
	checksums      bool           // the leader has data checksums
	sameHost       bool           // the leader runs on this host
	slot           string         // the replication slot that retains the needed WAL
	slotCreated    bool           // this rejoin created the slot, and no server uses it yet
}

// connectLeader connects to the leader, and checks that the server can follow it.
func (r *Rejoin) connectLeader(ctx context.Context, h *localServer, info pgops.Conninfo) (*leaderConn, error) {
	s := &leaderConn{Rejoin: r, slot: r.Slot, info: info, limits: make(map[string]int)}
	var err error
	s.conn, err = connect(ctx, s.info, "")
	if err != nil {
		return nil, err
	}
	for _, f := range []func(context.Context, *localServer) error{
		s.checkCompatible, s.checkPrivileges, s.checkIsOtherServer, s.chooseSlot, s.readHistory, s.checkIsNotSuperseded,
	} {
		if err == nil {
			err = f(ctx, h)
		}
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// close closes the connection. It drops a slot that was created but never used, which would
// otherwise retain WAL forever.
func (s *leaderConn) close() {
	if s.slotCreated {
		if err := s.dropSlot(); err != nil {
			s.Log.Warn("could not drop the unused replication slot on the leader", "slot", s.slot, "error", err)
		}
	}
	pgops.CloseConn(s.conn)
}

func (s *leaderConn) queryFlushLSN(ctx context.Context) (lsn.LSN, error) {
	var end uint64
	err := s.conn.QueryRow(ctx, "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint").Scan(&end)
	return lsn.LSN(end), err
}

var errSourceIsFollower = errors.New("the source server is a follower")

// checkCompatible fails unless the leader is a primary with the server's major version and system
// identifier.
func (s *leaderConn) checkCompatible(ctx context.Context, h *localServer) error {
	var follower bool
	var version int
	var system string
	err := s.conn.QueryRow(ctx, `SELECT pg_is_in_recovery(), current_setting('server_version_num')::int / 10000,
 (SELECT system_identifier::text FROM pg_control_system()), current_setting('data_checksums') <> 'off'`).Scan(&follower, &version, &system, &s.checksums)
	if err != nil {
		return err
	}
	control, err := h.readControlData(ctx)
	switch {
	case err != nil:
		return err
	case follower:
		return errSourceIsFollower
	case version != h.major:
		return fmt.Errorf("the source server runs PostgreSQL %d, but %s is from PostgreSQL %d", version, h.data, h.major)
	case system != control.fields["Database system identifier"]:
		return fmt.Errorf("the source server belongs to another cluster: its system identifier is %s, but %s has %s",
			system, h.data, control.fields["Database system identifier"])
	}
	return nil
}

// ErrPrivileges means that the role in [Rejoin.Source] may not do what a rejoin needs.
var ErrPrivileges = errors.New("the role lacks privileges")

// checkPrivileges fails unless the role can read files, as pg_rewind does, and open a replication
// connection.
func (s *leaderConn) checkPrivileges(ctx context.Context, _ *localServer) error {
	var missing []string
	err := s.conn.QueryRow(ctx, `SELECT COALESCE(array_agg(f), '{}') FROM unnest(ARRAY['pg_ls_dir(text, boolean, boolean)',
 'pg_stat_file(text, boolean)', 'pg_read_binary_file(text)', 'pg_read_binary_file(text, bigint, bigint, boolean)']) AS f
 WHERE NOT has_function_privilege(f, 'EXECUTE')`).Scan(&missing)
	if err != nil {
		return err
	}
	if len(missing) > 0 {
		return fmt.Errorf("%w: run GRANT EXECUTE ON FUNCTION %s TO %s", ErrPrivileges, strings.Join(missing, ", "), s.conn.Config().User)
	}
	conn, err := connect(ctx, s.info, "true")
	if err != nil {
		return fmt.Errorf("could not open a replication connection: %w", err)
	}
	pgops.CloseConn(conn)
	return nil
}

// checkIsOtherServer fails if the leader is the local server itself, and records whether the leader
// runs on this host.
func (s *leaderConn) checkIsOtherServer(ctx context.Context, h *localServer) error {
	var theirs []byte
	if err := s.conn.QueryRow(ctx, "SELECT pg_read_binary_file('postmaster.pid')").Scan(&theirs); err != nil {
		return err
	}
	ours, _ := os.ReadFile(h.path("postmaster.pid")) // missing if the server is stopped
	if bytes.Equal(ours, theirs) {
		return fmt.Errorf("the source server is the server in %s itself", h.data)
	}
	if dir := parseLockedDataDir(string(theirs)); dir != "" {
		ours, _ := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
		s.sameHost = bytes.Equal(ours, theirs)
	}
	return nil
}

// readHistory reads the history of the leader's timeline.
func (s *leaderConn) readHistory(ctx context.Context, _ *localServer) (err error) {
	var segment string
	if err := s.conn.QueryRow(ctx, "SELECT pg_walfile_name(pg_current_wal_insert_lsn())").Scan(&segment); err != nil {
		return err
	}
	s.history, err = readHistory(parseTimelineOfFile(segment), func(name string) ([]byte, error) {
		err := s.conn.QueryRow(ctx, "SELECT pg_read_binary_file($1)", "pg_wal/"+name).Scan(&s.historyText)
		return s.historyText, err
	})
	return err
}

// checkIsNotSuperseded fails if the source looks like the server's own former leader: the proxies have made it read-only,
// and the server knows a later timeline. That timeline alone proves nothing, because the server may have been promoted by hand.
func (s *leaderConn) checkIsNotSuperseded(ctx context.Context, h *localServer) error {
	if s.LeaderTimeline != 0 { // the proxies have named the leader
		return nil
	}
	var conf []byte
	if err := s.conn.QueryRow(ctx, "SELECT pg_read_binary_file($1, 0, (pg_stat_file($1, true)).size, true)", autoConf).Scan(&conf); err != nil {
		return err
	}
	if findReadOnlyOverride(conf) != "on" {
		return nil
	}
	files, _ := os.ReadDir(h.path("pg_wal")) // a later check reports a missing volume
	for _, file := range files {
		if later := parseTimelineOfFile(file.Name()); later > s.history.current() {
			return fmt.Errorf("the source server seems to be a former leader: it is read-only and on timeline %d, and %s has timeline %d; "+
				"if it is the right one, run ALTER SYSTEM RESET default_transaction_read_only on it", s.history.current(), h.data, later)
		}
	}
	s.Log.Warn("the source server is read-only, as a former leader is; check that lsnproxy status shows it as the leader")
	return nil
}

// ensureTimelineCheckpoint hastens the leader's first checkpoint after its promotion, which is spread over minutes.
// Before PostgreSQL 16, pg_rewind reads the timeline from it. In later versions, replay would begin at the leader's
// last restartpoint, and could repeat the copy of a database that both servers have made.
func (s *leaderConn) ensureTimelineCheckpoint(ctx context.Context) error {
	const timelineIsCurrent = "SELECT timeline_id = $1 FROM pg_control_checkpoint()"
	var yes bool
	if err := s.conn.QueryRow(ctx, timelineIsCurrent, s.history.current()).Scan(&yes); err != nil || yes {
		return err
	}
	if err := pgops.Checkpoint(ctx, s.conn, func() (*pgx.Conn, error) { return connect(ctx, s.info, "true") }); err != nil {
		return err
	}
	return pgops.WaitUntil(ctx, s.conn, timelineIsCurrent, s.history.current())
}

// settingsToRaise returns configuration lines that raise the pgops.StandbyLimits to the leader's values
// where the server's are lower.
func (s *leaderConn) settingsToRaise(ctx context.Context, h *localServer) (more []string, err error) {
	for _, limit := range pgops.StandbyLimits {
		name := limit.Name
		var theirs int
		if err := s.conn.QueryRow(ctx, "SELECT current_setting($1)::int", name).Scan(&theirs); err != nil {
			return nil, err
		}
		s.limits[name] = theirs
		text, err := h.readSetting(ctx, name)
		if err != nil {
			return nil, err
		}
		if ours, err := strconv.Atoi(text); err == nil && ours < theirs {
			s.Log.Warn("raising a setting to the leader's value", "name", name, "from", ours, "to", theirs)
			more = append(more, fmt.Sprintf("%s = '%d'", name, theirs))
		}
	}
	return more, nil
}

// warnIfStandbyNameInUse logs a warning if the leader or another of its followers has the server's name,
// because synchronous_standby_names could not distinguish them.
func (s *leaderConn) warnIfStandbyNameInUse(ctx context.Context, name string) {
	var taken bool
	err := s.conn.QueryRow(ctx, `SELECT lower($1) = lower(current_setting('cluster_name')) OR EXISTS (
 SELECT FROM pg_stat_replication WHERE lower(application_name) = lower($1) AND pid IS DISTINCT FROM
 (SELECT active_pid FROM pg_replication_slots WHERE slot_name = $2))`, name, s.slot).Scan(&taken)
	if err == nil && taken && name != "" {
		s.Log.Warn("another server has the same name; set a unique cluster_name", "name", name)
	}
}

// listWALFiles returns the names of the files in the leader's pg_wal.
func (s *leaderConn) listWALFiles(ctx context.Context) ([]string, error) {
	rows, err := s.conn.Query(ctx, "SELECT pg_ls_dir('pg_wal', true, false)")
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
