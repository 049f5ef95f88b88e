package rejoin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// IsArchivingPostponed reports whether a rewind has begun and not finished. The configuration files in the data
// directory may then be missing or the leader's, so [Rejoin.ArchiveKeptWAL] leaves its work for later.
func (r *Rejoin) IsArchivingPostponed() bool {
	interrupted, _ := r.Interrupted(context.Background()) // an unreadable directory fails elsewhere
	return interrupted
}

// ArchiveKeptWAL runs the server's archive_command on each file in DATA.unarchived, and removes those
// that the archive has afterwards. It runs no program if there is no such file.
func (r *Rejoin) ArchiveKeptWAL(ctx context.Context) error {
	data, err := resolveDataDir(r.Data)
	if err != nil {
		return err
	}
	dir := (&localServer{data: data}).unarchivedDir()
	names := listReadyFiles(dir)
	if len(names) == 0 || r.IsArchivingPostponed() { // locateServer would fail on a partly rewritten directory
		return nil
	}
	lock, err := lockDir(dir)
	if err != nil {
		return nil // another process is archiving them
	}
	defer lock.release()
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	var failures []error
	for i := 0; i < len(names) && ctx.Err() == nil; i++ {
		if r.IsArchivingPostponed() {
			return nil
		}
		name, rest := names[i], names[i+1:]
		if err := h.archiveFile(ctx, filepath.Join(dir, name)); err != nil {
			if failures = append(failures, err); len(failures) == maxArchiveFailures {
				break
			}
			if len(failures) == 1 {
				slices.Reverse(rest) // if the archive refuses files that it has, it most likely lacks the newest
			} else {
				rand.Shuffle(len(rest), func(a, b int) { rest[a], rest[b] = rest[b], rest[a] }) // so that each attempt reaches other files
			}
		} else if err := errors.Join(os.RemoveAll(filepath.Join(dir, "archive_status", name+".ready")), os.RemoveAll(filepath.Join(dir, name))); err != nil {
			return err
		}
	}
	if len(failures) > 0 {
		return fmt.Errorf("%d WAL files in %s are not archived (if the archive has one, compare the two, and replace a shorter copy there before you delete it here): %w",
			len(listReadyFiles(dir)), dir, failures[0])
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	r.Log.Info("archived the WAL that a former leader had left", "files", len(names))
	for _, empty := range []string{filepath.Join(dir, "archive_status"), dir, filepath.Dir(dir), data + ".unarchived"} {
		_ = os.Remove(empty) // fails if files have been added meanwhile
	}
	return nil
}

// maxArchiveFailures is how many files may fail before an attempt ends. Some may fail only because
// the archive has them already.
const maxArchiveFailures = 8

// archiveCommandGrace is how long archive_command may go on after this process was told to stop.
const archiveCommandGrace = 20 * time.Second

// archiveFile runs archive_command on a file. A command may refuse to overwrite, so a failure does not
// count if restore_command finds the same contents in the archive.
func (h *localServer) archiveFile(ctx context.Context, path string) error {
	ours, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil // an operator has deleted it
	}
	// A command that is killed may leave a partial file in the archive.
	finishing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(archiveCommandGrace, cancel) })()
	if err = errors.Join(err, h.runArchiveCommand(finishing, "archive_command", path, filepath.Base(path))); err == nil {
		return nil
	}
	theirs, _ := h.readFromArchive(ctx, filepath.Base(path), path+".restored") // then the archive_command's error stands
	if len(ours) > 0 && bytes.Equal(ours, theirs) {
		return nil
	}
	return err
}

// readFromArchive returns the file that restore_command finds under a name, by way of a temporary path.
// The result is empty if it finds none; some commands succeed for a missing file.
func (h *localServer) readFromArchive(ctx context.Context, name, temporary string) ([]byte, error) {
	defer removeFilesWithPrefix(temporary)
	if err := h.runArchiveCommand(ctx, "restore_command", temporary, name); err != nil {
		return nil, err
	}
	return os.ReadFile(temporary)
}

// removeFilesWithPrefix removes the %p of a restore_command, and what that has left beside it, such as %p.tmp.
// A failure only leaves them.
func removeFilesWithPrefix(path string) {
	dir, prefix := filepath.Split(path)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) {
			_ = os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}

// readCommand returns the command in the named setting. The server runs no archive_command if archive_library is set.
func (h *localServer) readCommand(ctx context.Context, setting string) (string, error) {
	if setting == "archive_command" && h.major >= 15 {
		if library, err := h.readSetting(ctx, "archive_library"); library != "" || err != nil {
			return "", err
		}
	}
	return h.readSetting(ctx, setting)
}

var plainPath = regexp.MustCompile(`(^|[\s'"=<])%p`)

// checkCanArchiveWith fails if the command would not write to the server's archive when this process runs it with env.
func (h *localServer) checkCanArchiveWith(command string, env []string) error {
	// A prefix alone may be the data directory.
	if plainPath.MatchString(command) && strings.Contains(command, "/%p") && !strings.Contains(command, "%f") {
		return errors.New("archive_command must name the archived file with %f, because %p is another path for the WAL of a former leader")
	}
	return cmp.Or(h.checkSeesArchive(command, h.findServerRoot()), checkVariables("archive_command", command, env))
}

// expandCommand replaces the placeholders of an archive_command or a restore_command.
func expandCommand(command, path, name string) string {
	return strings.NewReplacer("%%", "%", "%p", path, "%f", name).Replace(command)
}

// runArchiveCommand runs the command in the named setting as PostgreSQL would, in the data directory.
func (h *localServer) runArchiveCommand(ctx context.Context, setting, path, name string) error {
	command, err := h.readCommand(ctx, setting)
	if err != nil {
		return err
	}
	if !h.interruptedRewind && h.IsArchivingPostponed() { // findServer has restored the files of an earlier one
		return fmt.Errorf("a rewind began while %s was read", setting)
	}
	if command == "" || command == "(disabled)" {
		return fmt.Errorf("the server uses no %s", setting)
	}
	if setting == "archive_command" {
		if err := h.checkCanArchiveWith(command, h.serverEnvironment()); err != nil {
			return err
		}
	}
	if path, err = filepath.Rel(h.data, path); err != nil { // commands may put a directory before %p
		return err
	}
	command = expandCommand(command, path, name)
	extra := []string{"PGBACKREST_ARCHIVE_ASYNC=n"} // in asynchronous mode, pgBackRest accepts only files in the data directory
	if !hasVariable(h.Env, "PGDATA") {
		extra = append(extra, "PGDATA="+h.data)
	}
	umask := "077" // as in the server
	if FileMode(h.data)&0o040 != 0 {
		umask = "027"
	}
	if err := h.runAsServer(ctx, extra, "/bin/sh", "-c", "umask "+umask+"; cd "+shellQuote([]string{h.data})+" || exit\n"+command); err != nil {
		return fmt.Errorf("%s for %s: %w", setting, name, err)
	}
	return nil
}
