package rejoin

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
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

// slotDatabaseOffset is where the file "state" of a replication slot holds the OID of its database,
// which is 0 for a physical slot (ReplicationSlotOnDisk in PostgreSQL's slot.c).
const slotDatabaseOffset = 16 + 64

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

// removeLogicalSlots removes the server's logical slots, as pg_rewind would. A slot that has decoded diverged WAL
// would skip the leader's commits up to that LSN, and its saved position can be older than its consumer's.
// A former leader's consumers have moved on, so its slots would
// retain WAL for ever, and keep the leader's failover slots of the same names from being synchronized.
func (j *job) removeLogicalSlots() error { return j.removeSlots(listLogicalSlots(j.data)) }

func (j *job) removeSlots(dirs []string) (err error) {
	for _, dir := range dirs {
		j.Log.Warn("removing a replication slot from before the leader change; unless the leader has it as a failover slot, a logical slot's consumer must start again with a new copy of the data", "slot", filepath.Base(dir))
		// PostgreSQL deletes a directory with this suffix when it starts, so an interruption does no harm.
		err = errors.Join(err, os.Rename(dir, dir+".tmp"), j.sync(filepath.Dir(dir)), os.RemoveAll(dir+".tmp"))
	}
	return err
}
