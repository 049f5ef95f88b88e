package rejoin

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
)

// HasLeftovers reports whether a former leader holds something that only a rejoin deals with: WAL
// that waits for the archiver, or logical replication slots. It runs no program.
func (r *Rejoin) HasLeftovers() bool {
	return r.HasUnarchivedWAL() || len(listLogicalSlots(r.Data)) > 0
}

// HasUnarchivedWAL reports whether files in pg_wal wait for the server's archiver.
func (r *Rejoin) HasUnarchivedWAL() bool {
	return len(listReadyFiles(filepath.Join(r.Data, "pg_wal"))) > 0
}

// slotDatabaseOffset is where the file "state" of a replication slot holds the OID of its database,
// which is 0 for a physical slot (ReplicationSlotOnDisk in PostgreSQL's slot.c).
const slotDatabaseOffset = 16 + 64

// listLogicalSlots returns the directories of a server's logical replication slots.
func listLogicalSlots(data string) (dirs []string) {
	entries, _ := os.ReadDir(filepath.Join(data, "pg_replslot")) // without the directory there is no slot
	for _, e := range entries {
		dir := filepath.Join(data, "pg_replslot", e.Name())
		state, _ := os.ReadFile(filepath.Join(dir, "state")) // a slot that is being created has none
		if len(state) >= slotDatabaseOffset+4 && binary.NativeEndian.Uint32(state[slotDatabaseOffset:]) != 0 {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// removeLogicalSlots removes a former leader's logical slots, as pg_rewind would. Their consumers have
// moved on, so they would retain WAL for ever, and keep the leader's failover slots of the same names
// from being synchronized.
func (j *job) removeLogicalSlots() (err error) {
	for _, dir := range listLogicalSlots(j.data) {
		j.Log.Warn("removing a logical replication slot of the former leader", "slot", filepath.Base(dir))
		// PostgreSQL deletes a directory with this suffix when it starts, so an interruption does no harm.
		err = errors.Join(err, os.Rename(dir, dir+".tmp"), j.sync(filepath.Dir(dir)), os.RemoveAll(dir+".tmp"))
	}
	return err
}
