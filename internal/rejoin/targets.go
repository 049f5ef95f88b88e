package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

const targetTimeline = "recovery_target_timeline"

var targetSettings = []string{"recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_xid", targetTimeline}

// isRecoveryTarget reports whether a setting's value can keep a follower from following the leader.
func isRecoveryTarget(name, value string) bool {
	return slices.Contains(targetSettings, name) && value != "" && (name != targetTimeline || value != "latest")
}

// listRecoveryTargets returns the names of the recovery targets that are set. targetTimeline is last.
func (h *localServer) listRecoveryTargets(ctx context.Context) (names []string, err error) {
	for _, name := range targetSettings {
		if value, err := h.readSetting(ctx, name); err != nil {
			return nil, err
		} else if isRecoveryTarget(name, value) {
			names = append(names, name)
		}
	}
	return names, nil
}

// CancelRecoveryTargets is for a running leader. It ignores the recovery targets that a restore has
// left, but would obey them after a restart as a follower.
func (r *Rejoin) CancelRecoveryTargets(ctx context.Context) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	return h.disableRecoveryTargets(ctx)
}

// disableRecoveryTargets comments out the recovery targets that a restore has left in the server's
// configuration. A follower would stop at such a target, or promote itself. An override in
// postgresql.auto.conf would not do: backups would copy it, and it would cancel their restores' targets.
func (h *localServer) disableRecoveryTargets(ctx context.Context) error {
	editErr := h.commentOutTargets()
	names, err := h.listRecoveryTargets(ctx)
	if len(names) > 0 {
		return errors.Join(fmt.Errorf("remove %s from the server's configuration or its options (postmaster.opts): a follower would obey it", names[0]), editErr)
	}
	return err
}

// commentOutTargets edits the server's configuration files.
func (h *localServer) commentOutTargets() (err error) {
	lines, _ := h.readConfigLines() // the caller notices if a setting remains
	for _, l := range lines {
		if m := settingLine.FindStringSubmatch(l.text); m != nil && isRecoveryTarget(strings.ToLower(m[1]), m[2]) {
			h.Log.Warn("commenting out a recovery target", "file", l.path, "line", strings.TrimSpace(l.text))
			err = errors.Join(err, writeCommentSign(l.path, l.offset, l.text))
		}
	}
	return err
}

// writeCommentSign overwrites the first character of a line with #. Replacing the file instead could undo
// a concurrent ALTER SYSTEM.
func writeCommentSign(path string, offset int64, line string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	found := make([]byte, len(line))
	if _, err = f.ReadAt(found, offset); err == nil && string(found) == line {
		_, err = f.WriteAt([]byte("#"), offset)
	}
	return errors.Join(err, f.Sync(), f.Close())
}
