package rejoin

import (
	"context"
	"errors"
	"os"
)

const targetTimeline = "recovery_target_timeline"

// unsetRecoveryTarget returns the value with which a setting for a recovery target has no effect.
func unsetRecoveryTarget(name string) string {
	if name == targetTimeline {
		return "latest"
	}
	return ""
}

// listRecoveryTargets returns the names of the recovery targets that are set. targetTimeline is last.
func (h *localServer) listRecoveryTargets(ctx context.Context) (names []string, err error) {
	for _, name := range []string{"recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_xid", targetTimeline} {
		if value, err := h.readSetting(ctx, name); err != nil {
			return nil, err
		} else if value != unsetRecoveryTarget(name) {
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
	return h.overrideRecoveryTargets(ctx)
}

// overrideRecoveryTargets cancels the recovery targets in the server's other configuration files, which
// a restore may have left there. The follower would stop at such a target, or promote itself.
func (h *localServer) overrideRecoveryTargets(ctx context.Context) error {
	names, err := h.listRecoveryTargets(ctx)
	if len(names) == 0 {
		return err
	}
	var lines string
	for _, name := range names {
		lines += formatSetting(name, unsetRecoveryTarget(name))
	}
	h.Log.Warn("overriding a recovery target in "+autoConf+"; remove it from the server's configuration", "settings", lines)
	return h.appendToFile(h.path(autoConf), lines)
}

// appendToFile does not replace the file, so that it cannot undo a concurrent ALTER SYSTEM.
func (h *localServer) appendToFile(path, lines string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString("\n" + lines)
	return errors.Join(err, f.Close(), h.sync(path))
}
