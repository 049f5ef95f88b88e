package rejoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// minFreeSpace is the room that a rejoin needs in any case, for the WAL that it keeps.
const minFreeSpace = 64 << 20

// CheckHost returns what would keep a rejoin from working on this host, or nil. It leaves the server's
// files unchanged.
func (r *Rejoin) CheckHost(ctx context.Context) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	for _, program := range []string{"pg_ctl", "pg_controldata", "pg_rewind", "pg_basebackup"} {
		if err := r.checkProgram(ctx, program, h.major); err != nil {
			return err
		}
	}
	// No lack of space may hide these, because a later rejoin needs their findings.
	if err := cmp.Or(h.checkSharesDirs(h.findServerRoot()), h.checkArchiveCommand(ctx)); err != nil {
		return err
	}
	for _, dir := range []string{h.data, filepath.Dir(h.data), h.data + ".diverged", h.data + ".unarchived", h.workDir()} {
		if err := syscall.Access(dir, unix.W_OK|unix.X_OK); errors.Is(err, os.ErrNotExist) {
			continue
		} else if err != nil {
			return fmt.Errorf("a rejoin creates files in %s, which is not writable: %w", dir, err)
		}
		if free, err := findFreeSpace(dir); err != nil && !errors.Is(err, os.ErrNotExist) { // the archiver removes its directory
			return err
		} else if err == nil && free < minFreeSpace {
			return fmt.Errorf("only %d MB are free in %s", free>>20, dir)
		}
	}
	if reason := h.checkLinkedDirsAreOwn(); reason != nil && h.isDataDirMountPoint() {
		return fmt.Errorf("%w, and a data directory that is a mount point has no room for a base backup", reason)
	} else if err := h.checkDestinations(nil, true); err != nil {
		return err
	}
	return cmp.Or(h.checkWorkDirIsOurs(), h.checkRoomInWorkDir(), h.checkRewindable(), h.checkFollowerSettings(ctx), h.checkRecoveryEndCommand(ctx))
}

// CheckRestart fails if the server could not be started again, because the program postgres is missing, has
// another version or refuses the configuration. It is much quicker than [Rejoin.CheckHost].
func (r *Rejoin) CheckRestart(ctx context.Context) error {
	h, err := r.locateServer(ctx)
	if err != nil {
		return err
	}
	return r.checkProgram(ctx, "postgres", h.major)
}

func (h *localServer) checkArchiveCommand(ctx context.Context) error {
	command, err := h.readCommand(ctx, "archive_command")
	if strings.Contains(command, "standby.signal") {
		return errors.New("archive_command must not depend on standby.signal, which the agent keeps on the leader too")
	}
	return cmp.Or(err, checkSharesVariables(command, h.Env), h.checkCanArchiveWith(command, os.Environ())) // after a reboot, the server's variables are unknown
}

var plainFirstWord = regexp.MustCompile(`^\s*([\w./][\w./-]*)(?:[\s<>&]|$)`)

// checkRecoveryEndCommand only looks for the command's program, because running it could change anything.
func (h *localServer) checkRecoveryEndCommand(ctx context.Context) error {
	command, err := h.readSetting(ctx, "recovery_end_command")
	m := plainFirstWord.FindStringSubmatch(command)
	if m == nil || strings.Contains(command, "||") {
		return err
	}
	const find = `cd "$1" && found=$(command -v "$2") && case $found in */*) test -f "$found" && test -x "$found";; esac`
	if err := h.runAsServer(ctx, nil, "/bin/sh", "-c", find, "sh", h.data, m[1]); err != nil {
		return fmt.Errorf("recovery_end_command cannot run %s, so a promotion would stop the server", m[1])
	}
	return nil
}

// checkFollowerSettings fails for a setting that a leader ignores, but that keeps it from being a follower.
func (h *localServer) checkFollowerSettings(ctx context.Context) error {
	hotStandby, err := h.readSetting(ctx, "hot_standby")
	if hotStandby == "off" {
		return errors.New("set hot_standby = on and restart: as a follower, the server would refuse all connections")
	}
	if err != nil || h.major >= 16 {
		return err
	}
	trigger, err := h.readSetting(ctx, "promote_trigger_file")
	if trigger == "" {
		return err
	}
	if !filepath.IsAbs(trigger) {
		trigger = h.path(trigger)
	}
	if _, err := os.Stat(trigger); err == nil {
		return fmt.Errorf("remove %s, the promote_trigger_file: as a follower, the server would promote itself", trigger)
	}
	return nil
}

// checkRoomInWorkDir fails if a rewind would have to copy the WAL or the server's own files, and they would not fit.
func (h *localServer) checkRoomInWorkDir() error {
	var size uint64
	count := func(_ string, e fs.DirEntry) error {
		if info, err := e.Info(); err == nil {
			size += uint64(info.Size())
		}
		return nil
	}
	if !h.canLinkToWorkDir(h.path("pg_wal")) {
		files, _ := os.ReadDir(h.path("pg_wal")) // the rejoin reports that error
		for _, f := range files {
			_ = count("", f)
		}
	}
	if !h.canLinkToWorkDir(h.data) {
		_ = h.walkServerSpecificFiles(count) // checkRewindable reports that error
	}
	parent := filepath.Dir(h.data)
	free, err := findFreeSpace(parent)
	if err == nil && free < size+minFreeSpace {
		err = fmt.Errorf("a rejoin copies %d MB of WAL, logs and other files to %s, where only %d MB are free", size>>20, parent, free>>20)
	}
	return err
}

func (h *localServer) canLinkToWorkDir(dir string) bool {
	here, _ := findDeviceOfPath(filepath.Dir(h.data))
	there, _ := findDeviceOfPath(dir)
	// No link to a directory can be made, but the error shows whether these are two mounts of one file system.
	return here == there && !errors.Is(os.Link(dir+"/.", h.data+".link"), syscall.EXDEV)
}

// checkRewindable fails if a rewind could not move the server's own files aside, or would harm a volume.
func (h *localServer) checkRewindable() error {
	if err := cmp.Or(checkForMounts(h.data, isEmptiedByRewind), h.checkFilesAreReadable()); err != nil {
		return err
	}
	return h.walkServerSpecificFiles(func(path string, _ fs.DirEntry) error {
		if dir := filepath.Dir(path); syscall.Access(dir, unix.W_OK|unix.X_OK) == syscall.EACCES {
			return fmt.Errorf("a rewind moves the files in %s, which is not writable", dir)
		}
		return nil
	})
}

// checkReplaceable is like checkRewindable for a base backup.
func (h *localServer) checkReplaceable() error {
	return cmp.Or(checkForMounts(h.data, isAnyPath), h.checkFilesAreReadable())
}

// checkFilesAreReadable fails if a rejoin could not keep one of the server's own files.
func (h *localServer) checkFilesAreReadable() error {
	return h.walkServerSpecificFiles(func(path string, e fs.DirEntry) error {
		if e.Type().IsRegular() && syscall.Access(path, unix.R_OK) == syscall.EACCES {
			return fmt.Errorf("a rejoin keeps %s, which is not readable", path)
		}
		return nil
	})
}

var programVersion = regexp.MustCompile(`\(PostgreSQL\) (\d+)`)

// checkProgram fails unless one of PostgreSQL's programs runs, and has the given major version.
func (r *Rejoin) checkProgram(ctx context.Context, program string, major int) error {
	out, err := r.runProgram(ctx, program, "--version")
	if err != nil {
		return err
	}
	if m := programVersion.FindStringSubmatch(out); m != nil && m[1] != strconv.Itoa(major) {
		return fmt.Errorf("%s is from PostgreSQL %s, but the server needs version %d: name the directory of its programs", program, m[1], major)
	}
	return nil
}

// CheckSource returns why the role in Source could not rejoin the local server to the server there, or nil.
// That server may be a follower, since it can become the leader.
func (r *Rejoin) CheckSource(ctx context.Context) error {
	info, err := parseLeaderConninfo(r.Source)
	if err != nil {
		return err
	}
	s := &leaderConn{Rejoin: r, info: info}
	if s.conn, err = connect(ctx, info, ""); err != nil {
		return err
	}
	defer pgops.CloseConn(s.conn)
	if err := s.checkPrivileges(ctx, nil); err != nil {
		return err
	}
	if err := s.checkWithLibpq(ctx); err != nil {
		return cmp.Or(s.conn.Ping(ctx), err) // the server may have gone away
	}
	if h, err := r.findDataDir(); err == nil { // CheckHost reports that error
		if err := s.checkLinkedDirsHaveData(ctx, h); err != nil {
			return err
		}
	}
	grant, err := pgops.FindMissingFlushGrant(ctx, s.conn) // an agent needs it for its proof
	if grant != "" {
		return fmt.Errorf("%w: run %s", ErrPrivileges, grant)
	}
	return err
}

func findFreeSpace(path string) (uint64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	return st.Bavail * uint64(st.Bsize), nil
}
