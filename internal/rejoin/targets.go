package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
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
	editErr := errors.Join(h.commentOutTargets(h.config, 0), h.commentOutTargets(h.path(autoConf), 0))
	names, err := h.listRecoveryTargets(ctx)
	if len(names) > 0 {
		return errors.Join(fmt.Errorf("remove %s from the server's configuration or its options (postmaster.opts): a follower would obey it", names[0]), editErr)
	}
	return err
}

// maxIncludeDepth is PostgreSQL's limit for nested configuration files.
const maxIncludeDepth = 10

var includeLine = regexp.MustCompile(`(?i)^\s*include(_if_exists|_dir)?[\s=]+(?:'([^']*)'|([^\s#']+))`)

// commentOutTargets edits a configuration file, and those that it includes.
func (h *localServer) commentOutTargets(path string, depth int) (err error) {
	text, _ := os.ReadFile(path) // the caller notices if a setting remains
	offset := 0
	for line := range strings.Lines(string(text)) {
		if m := settingLine.FindStringSubmatch(line); m != nil && isRecoveryTarget(strings.ToLower(m[1]), m[2]) {
			h.Log.Warn("commenting out a recovery target", "file", path, "line", strings.TrimSpace(line))
			err = errors.Join(err, writeCommentSign(path, int64(offset), line))
		} else if m := includeLine.FindStringSubmatch(line); m != nil && depth < maxIncludeDepth {
			for _, file := range listIncludedFiles(path, m[2]+m[3]) {
				err = errors.Join(err, h.commentOutTargets(file, depth+1))
			}
		}
		offset += len(line)
	}
	return err
}

// listIncludedFiles returns the files that a configuration file includes with the given file or directory name.
func listIncludedFiles(from, name string) (files []string) {
	if !filepath.IsAbs(name) {
		name = filepath.Join(filepath.Dir(from), name)
	}
	entries, err := os.ReadDir(name)
	if err != nil {
		return []string{name}
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".conf") && !strings.HasPrefix(e.Name(), ".") {
			files = append(files, filepath.Join(name, e.Name()))
		}
	}
	return files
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
