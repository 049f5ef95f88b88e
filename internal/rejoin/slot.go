package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// temporarySlot is the SQL for the name of the slot that retains WAL for a server without its own.
const temporarySlot = "'lsnproxy_rejoin_' || pg_backend_pid()"

// slotInterval is how often the slot is advanced or checked while a rejoin waits.
const slotInterval = time.Second

// chooseSlot uses the server's own replication slot, unless another was requested. That one must be unused.
func (s *leaderConn) chooseSlot(ctx context.Context, h *localServer) error {
	own, err := h.readSetting(ctx, "primary_slot_name")
	if err != nil {
		return err
	}
	if s.slot = cmp.Or(s.slot, own); notInSlot.MatchString(s.slot) || len(s.slot) > 63 {
		return fmt.Errorf("invalid replication slot name %q: use at most 63 lower-case letters, digits and underscores", s.slot)
	}
	if s.slot == own {
		return nil
	}
	var active, isLeaders bool
	err = s.conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND active),
 $1 = current_setting('primary_slot_name')`, s.slot).Scan(&active, &isLeaders)
	if active {
		return fmt.Errorf("another server uses the replication slot %s", s.slot)
	}
	if isLeaders { // not an error, because two servers can share a name
		s.Log.Warn("the leader has the same primary_slot_name; after a change to a third server, only one of the two can stream", "slot", s.slot)
	}
	return err
}

// reserveWAL makes the leader retain WAL from its last checkpoint onward, using the server's slot
// or else a temporary one. A slot that retains no WAL is recreated.
func (s *leaderConn) reserveWAL(ctx context.Context) error {
	if s.slot == "" {
		_, err := s.conn.Exec(ctx, "SELECT pg_create_physical_replication_slot("+temporarySlot+", true, true)")
		if err != nil {
			s.Log.Warn("could not create a temporary replication slot; the leader may remove WAL that is still needed", "error", err)
		}
		return nil
	}
	var physical, active, retainsNoWAL bool
	err := s.conn.QueryRow(ctx, `SELECT slot_type = 'physical', active, restart_lsn IS NULL OR wal_status = 'lost'
 FROM pg_replication_slots WHERE slot_name = $1`, s.slot).Scan(&physical, &active, &retainsNoWAL)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		s.slotCreated = true
	case err != nil:
		return err
	case !physical:
		return fmt.Errorf("replication slot %s is not a physical slot", s.slot)
	case active || !retainsNoWAL:
		return nil
	default:
		s.Log.Warn("recreating the replication slot because it retains no WAL", "slot", s.slot)
		if _, err := s.conn.Exec(ctx, "SELECT pg_drop_replication_slot($1)", s.slot); err != nil {
			return err
		}
	}
	if _, err = s.conn.Exec(ctx, "SELECT pg_create_physical_replication_slot($1, true)", s.slot); err != nil {
		s.slotCreated = false
		return fmt.Errorf("could not create replication slot %s: %w", s.slot, err)
	}
	return nil
}

// dropSlot drops the server's slot, also after a canceled query has closed the connection.
func (s *leaderConn) dropSlot() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	if s.conn.IsClosed() {
		conn, err := connect(ctx, s.info, "")
		if err != nil {
			return err
		}
		s.conn = conn
	}
	_, err := s.conn.Exec(ctx, "SELECT pg_drop_replication_slot($1)", s.slot)
	return err
}

// checkSlotIsPossible fails if reserveWAL would. A running server is then not stopped for a rejoin that would fail.
func (s *leaderConn) checkSlotIsPossible(ctx context.Context) error {
	var full, logical bool
	err := s.conn.QueryRow(ctx, `SELECT $1::text <> '' AND count(*) >= current_setting('max_replication_slots')::int,
 EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND slot_type <> 'physical')
 FROM pg_replication_slots WHERE slot_name <> $1`, s.slot).Scan(&full, &logical)
	switch {
	case logical:
		return fmt.Errorf("replication slot %s is not a physical slot", s.slot)
	case full:
		return fmt.Errorf("it has no room for replication slot %s: drop another, or raise max_replication_slots", s.slot)
	}
	return err
}

// renewLostSlot recreates the server's slot if it was dropped or invalidated since reserveWAL. From PostgreSQL 18 on,
// the server could not stream from an invalid one even after the archive has supplied the WAL.
func (s *leaderConn) renewLostSlot(ctx context.Context) (lost bool, err error) {
	err = s.conn.QueryRow(ctx, `SELECT $1::text <> '' AND NOT EXISTS (
 SELECT FROM pg_replication_slots WHERE slot_name = $1 AND wal_status IS DISTINCT FROM 'lost')`, s.slot).Scan(&lost)
	if !lost {
		return false, err
	}
	created := s.slotCreated // the server may already depend on the slot
	err = s.reserveWAL(ctx)
	s.slotCreated = created
	return true, err
}

// releaseWALWhile runs a base backup, and meanwhile lets the leader remove the WAL that has arrived in walDir. Otherwise
// the slot would retain all the WAL of a copy that takes hours. The option --slot of pg_basebackup can use neither a
// temporary slot, nor one that a dead connection still holds.
func (s *leaderConn) releaseWALWhile(ctx context.Context, walDir string, backup func() error) error {
	done := make(chan error, 1)
	go func() { done <- backup() }()
	for warned := false; ; {
		select {
		case err := <-done:
			return err
		case <-time.After(slotInterval):
		}
		_, err := s.renewLostSlot(ctx)
		if err = errors.Join(err, s.releaseCopiedWAL(ctx, walDir)); err != nil && ctx.Err() == nil && !warned {
			s.Log.Warn("could not advance the replication slot; the leader may retain all WAL until the copy ends", "error", err)
			warned = true
		}
	}
}

// releaseCopiedWAL advances the slot to the last complete segment in walDir, where the copy's last record may begin.
// A slot in synchronized_standby_slots stays, because logical consumers must not get ahead of a server that can be promoted.
func (s *leaderConn) releaseCopiedWAL(ctx context.Context, walDir string) error {
	var size uint64
	if err := s.conn.QueryRow(ctx, "SELECT pg_size_bytes(current_setting('wal_segment_size'))").Scan(&size); err != nil {
		return err
	}
	segments, _ := listSegments(walDir, size) // the directory may not exist yet
	if len(segments) < 2 {
		return nil
	}
	copied := lsn.LSN((slices.Max(slices.Collect(maps.Values(segments))) - 1) * size)
	_, err := s.conn.Exec(ctx, `SELECT pg_replication_slot_advance(slot_name, $2::text::pg_lsn) FROM pg_replication_slots
 WHERE (slot_name = $1 AND NOT active OR slot_name = `+temporarySlot+`) AND restart_lsn < $2::text::pg_lsn
 AND slot_name::text <> ALL (regexp_split_to_array(lower(COALESCE(current_setting('synchronized_standby_slots', true), '')), '\W+'))`, s.slot, copied.String())
	return err
}
