package rejoin

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// controlData holds the state of a data directory, from its control file and backup_label.
type controlData struct {
	walFormat
	fields map[string]string // everything that pg_controldata prints, by name
	state  string

	checkpoint, redo   lsn.LSN // the checkpoint from which the server will replay
	checkpointTimeline uint32
	nextOID            uint32 // as of that checkpoint

	minRecovery         lsn.LSN // on a follower, no data file holds a later change
	minRecoveryTimeline uint32

	backupStart, backupEnd lsn.LSN // 0 unless the server recovers from a base backup
}

var backupLabelStart = regexp.MustCompile(`^START WAL LOCATION: (\S+) .*\nCHECKPOINT LOCATION: (\S+)\n`)

// readControlData runs pg_controldata, and reads the backup_label of a server that has not started
// since a rewind or a base backup.
func (h *localServer) readControlData(ctx context.Context) (controlData, error) {
	out, err := h.runProgramWithEnv(ctx, []string{"LC_ALL=C"}, "pg_controldata", h.data)
	if err != nil {
		return controlData{}, err
	}
	label, err := os.ReadFile(h.path("backup_label"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return controlData{}, err
	}
	return parseControlData(out.stdout, string(label))
}

// readSystemID returns the system identifier in a data directory, or 0. It runs no program.
func readSystemID(data string) uint64 {
	control, _ := os.ReadFile(filepath.Join(data, "global", "pg_control"))
	if len(control) < 8 {
		return 0
	}
	return binary.NativeEndian.Uint64(control)
}

func parseControlData(text, backupLabel string) (c controlData, err error) {
	c.fields = make(map[string]string)
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, ":")
		c.fields[name] = strings.TrimSpace(value)
	}
	if m := backupLabelStart.FindStringSubmatch(backupLabel); m != nil {
		c.fields["Latest checkpoint's REDO location"], c.fields["Latest checkpoint location"] = m[1], m[2]
		c.fields["Backup start location"] = "0/0" // the original's
	}
	number := func(name string, least uint64) uint64 {
		n, parseErr := strconv.ParseUint(c.fields[name], 10, 32)
		if parseErr != nil || n < least {
			err = fmt.Errorf("could not read %q from the control file", name)
		}
		return n
	}
	location := func(name string) lsn.LSN {
		at, parseErr := lsn.Parse(c.fields[name])
		if parseErr != nil {
			err = fmt.Errorf("could not read %q from the control file", name)
		}
		return at
	}
	c.walFormat = walFormat{number("Bytes per WAL segment", 1<<20), number("WAL block size", 1024), number("Maximum data alignment", 4)}
	c.state = c.fields["Database cluster state"]
	c.checkpoint, c.redo = location("Latest checkpoint location"), location("Latest checkpoint's REDO location")
	c.checkpointTimeline = uint32(number("Latest checkpoint's TimeLineID", 1))
	c.nextOID = uint32(number("Latest checkpoint's NextOID", 0))
	c.minRecovery = location("Minimum recovery ending location")
	c.minRecoveryTimeline = uint32(number("Min recovery ending loc's timeline", 0))
	c.backupStart, c.backupEnd = location("Backup start location"), location("Backup end location")
	return c, err
}

// timeline returns the newest timeline from which the data files may hold changes.
func (c controlData) timeline() uint32 { return max(c.checkpointTimeline, c.minRecoveryTimeline) }

// awaitsEndOfBackup reports whether the server has started from a base backup, and has not replayed to its end.
// Its data files can then hold changes that its WAL lacks. PostgreSQL 14 requires no such record after an exclusive
// backup, but a follower waits for it too. After a crash during that backup, it never comes.
func (c controlData) awaitsEndOfBackup() bool {
	return c.fields["End-of-backup record required"] == "yes" || c.backupStart != 0 && c.backupEnd == 0
}

func (c controlData) hasChecksums() bool { return c.fields["Data page checksum version"] != "0" }

// allowsRewind reports whether the server has logged the changes of hint bits, as pg_rewind requires.
func (c controlData) allowsRewind() bool {
	return c.hasChecksums() || c.fields["wal_log_hints setting"] == "on"
}

// isFollower reports whether the server last ran as a follower. A crashed leader that was started
// with standby.signal counts only after it has finished crash recovery.
func (c controlData) isFollower() bool {
	return c.minRecovery != 0 && (c.state == "shut down in recovery" || c.state == "in archive recovery")
}
