package rejoin

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// HasLeftovers reports whether a former leader holds something that only a rejoin deals with: WAL
// that waits for the archiver, logical replication slots, or the setting that has made it read-only. It runs no program.
func (r *Rejoin) HasLeftovers() bool {
	return r.HasUnarchivedWAL() || r.HasBacklogCopy() || len(listLogicalSlots(r.Data)) > 0 || hasReadOnlyOverride(r.Data)
}

func hasReadOnlyOverride(data string) bool {
	conf, _ := os.ReadFile(filepath.Join(data, autoConf)) // the file is optional
	return findReadOnlyOverride(conf) != ""
}

// findReadOnlyOverride returns the value of default_transaction_read_only in a postgresql.auto.conf, or "".
func findReadOnlyOverride(conf []byte) (value string) {
	for line := range strings.Lines(string(conf)) {
		if m := settingLine.FindStringSubmatch(line); m != nil && strings.EqualFold(m[1], "default_transaction_read_only") {
			value = m[2]
		}
	}
	return value
}

// HasUnarchivedWAL reports whether files in pg_wal wait for the server's archiver.
func (r *Rejoin) HasUnarchivedWAL() bool {
	return len(listReadyFiles(filepath.Join(r.Data, "pg_wal"))) > 0
}

// Offsets in the file "state" of a replication slot (ReplicationSlotOnDisk in PostgreSQL's slot.c).
const (
	slotDatabaseOffset       = 16 + 64 // the OID of its database, which is 0 for a physical slot
	slotConfirmedFlushOffset = slotDatabaseOffset + 32
)

// listSlots returns the directories of a server's replication slots.
func listSlots(data string) (dirs []string) {
	entries, _ := os.ReadDir(filepath.Join(data, "pg_replslot")) // without the directory there is no slot
	for _, e := range entries {
		dirs = append(dirs, filepath.Join(data, "pg_replslot", e.Name()))
	}
	return dirs
}

func listLogicalSlots(data string) []string {
	return slices.DeleteFunc(listSlots(data), func(dir string) bool {
		state, _ := os.ReadFile(filepath.Join(dir, "state")) // a slot that is being created has none
		return len(state) < slotDatabaseOffset+4 || binary.NativeEndian.Uint32(state[slotDatabaseOffset:]) == 0
	})
}

// removeLogicalSlots removes a former leader's logical slots, as pg_rewind would. Their consumers have
// moved on, so they would retain WAL for ever, and keep the leader's failover slots of the same names
// from being synchronized.
func (j *job) removeLogicalSlots() error { return j.removeSlots(listLogicalSlots(j.data)) }

// removeDivergedSlots removes the logical slots that have decoded WAL after the branch point. They would
// skip the leader's commits up to their LSN.
func (j *job) removeDivergedSlots(branch lsn.LSN) error {
	return j.removeSlots(slices.DeleteFunc(listLogicalSlots(j.data), func(dir string) bool {
		state, _ := os.ReadFile(filepath.Join(dir, "state")) // an unreadable slot counts as diverged
		return len(state) >= slotConfirmedFlushOffset+8 && lsn.LSN(binary.NativeEndian.Uint64(state[slotConfirmedFlushOffset:])) <= branch
	}))
}

func (j *job) removeSlots(dirs []string) (err error) {
	for _, dir := range dirs {
		j.Log.Warn("removing a replication slot from before the leader change", "slot", filepath.Base(dir))
		// PostgreSQL deletes a directory with this suffix when it starts, so an interruption does no harm.
		err = errors.Join(err, os.Rename(dir, dir+".tmp"), j.sync(filepath.Dir(dir)), os.RemoveAll(dir+".tmp"))
	}
	return err
}
