package rejoin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// CloneOptions are the options of [Rejoin.Clone].
type CloneOptions struct {
	// Name is the new server's cluster_name and, unless Rejoin.Slot is set, names its replication slot.
	Name string
	// Settings holds NAME=VALUE pairs in which the new server differs from the leader.
	Settings []string
	// Replace allows a directory that has a server already. That server keeps its own configuration,
	// so Name and Settings must be empty.
	Replace bool

	NoStart bool
	Options string // as for Rejoin.Follow
}

var (
	serverName  = regexp.MustCompile(`^[ -~]{1,63}$`)
	settingPair = regexp.MustCompile(`^([A-Za-z_][A-Za-z0-9_.]*)=(.*)$`)
	notInSlot   = regexp.MustCompile(`[^a-z0-9_]`)
)

// Clone makes a follower from a new base backup of the leader, in a data directory that is empty or
// missing. The follower begins with the leader's configuration files, unless Config names its own.
func (r *Rejoin) Clone(ctx context.Context, o CloneOptions) error {
	r.setDefaults()
	finish := func(j *job, ctx context.Context) error {
		if o.NoStart {
			return j.run(ctx)
		}
		return j.follow(ctx, o.Options)
	}
	switch {
	case isDataDir(r.Data) && !o.Replace:
		return fmt.Errorf("%s holds a server already: use lsnproxy rejoin, or pass --replace to replace it with a new base backup", r.Data)
	case isDataDir(r.Data) && (o.Name != "" || len(o.Settings) > 0):
		return errors.New("a server that is replaced keeps its own configuration: omit --name and --set")
	case isDataDir(r.Data):
		return r.withJob(ctx, func(j *job, ctx context.Context) error {
			spaces, err := j.leader.listTablespaces(ctx, j.localServer, "")
			if err = cmp.Or(j.checkReplaceable(), err); err == nil && j.isRunning() { // before the server is stopped
				_, _, err = j.checkRoom(ctx, j.isDataDirMountPoint(), spaces)
			}
			if err != nil {
				return err
			}
			j.copyReason = errCopyRequested
			return finish(j, ctx)
		})
	}
	settings, err := o.formatSettings()
	if err = cmp.Or(err, checkNotInDataDir(r.Data)); err != nil {
		return err
	}
	r.Slot = cmp.Or(r.Slot, notInSlot.ReplaceAllString(strings.ToLower(o.Name), "_"))
	if err := os.MkdirAll(r.Data, 0o700); err != nil {
		if target, notLink := os.Readlink(r.Data); notLink == nil {
			return fmt.Errorf("%s is a symbolic link to %s, which must be an existing directory: %w", r.Data, target, err)
		}
		return err
	}
	return r.withLock(func() error {
		if err := r.copyIntoEmptyDir(ctx, o.Name, settings); err != nil {
			return err
		}
		if err := r.runJob(ctx, finish); err != nil {
			return fmt.Errorf("%w; the copy is complete, so correct that and run lsnproxy rejoin", err)
		}
		return nil
	})
}

// checkNotInDataDir fails for a directory, which may be missing, inside another server's. A rewind of that server
// would delete it.
func checkNotInDataDir(dir string) error {
	path, err := filepath.Abs(dir)
	for ; err == nil && path != filepath.Dir(path); path = filepath.Dir(path) {
		if isDataDir(path) {
			return fmt.Errorf("%s is inside the data directory %s: choose another place", dir, path)
		}
		// A link can lead into a data directory, or out of one, as pg_wal does.
		if target, err := filepath.EvalSymlinks(path); err == nil && target != path {
			if err := checkNotInDataDir(target); err != nil {
				return err
			}
		}
	}
	return err
}

var errCopyRequested = errors.New("a new copy was requested")

// noDelay stands for a recovery_min_apply_delay of 0, which a rejoin would take for a failover's leftover, and remove.
const noDelay = "0s"

// repeatZeroDelay returns a line that keeps the given postgresql.auto.conf overriding an apply delay, if it does so.
func repeatZeroDelay(conf string) (line string) {
	for l := range strings.Lines(conf) {
		if m := settingLine.FindStringSubmatch(l); m != nil && strings.EqualFold(m[1], "recovery_min_apply_delay") {
			if line = ""; m[2] == "0" { // the last one counts
				line = formatSetting(m[1], noDelay)
			}
		}
	}
	return line
}

// formatSettings returns the lines that make the leader's configuration the new server's.
func (o CloneOptions) formatSettings() (lines string, err error) {
	if !serverName.MatchString(o.Name) {
		return "", errors.New("a new server needs --name, with at most 63 ASCII characters")
	}
	for _, pair := range append([]string{"cluster_name=" + o.Name}, o.Settings...) {
		m := settingPair.FindStringSubmatch(pair)
		if m == nil {
			return "", fmt.Errorf("invalid setting %q: expected NAME=VALUE", pair)
		}
		if strings.EqualFold(m[1], "primary_slot_name") {
			return "", errors.New("name the replication slot with --slot instead of --set")
		}
		if strings.EqualFold(m[1], "recovery_min_apply_delay") && m[2] == "0" {
			m[2] = noDelay
		}
		lines += formatSetting(m[1], m[2])
	}
	return lines, nil
}

// copyIntoEmptyDir takes the base backup of a new server, and appends the settings to its
// configuration. The server's replication slot retains the WAL from then on.
func (r *Rejoin) copyIntoEmptyDir(ctx context.Context, name, settings string) (err error) {
	h := &localServer{Rejoin: r}
	if h.data, err = resolveDataDir(r.Data); err != nil {
		return err
	}
	if err := h.checkWorkDirIsOurs(); err != nil {
		return err
	}
	if err := h.clearEmptiedDir(); err != nil {
		return err
	}
	// The copy is made in a subdirectory, so that the next attempt can recognize an unfinished one.
	newDir := h.path(copyDirInside)
	if err := errors.Join(os.Chmod(h.data, 0o700), h.mkdir(h.workDir())); err != nil {
		return fmt.Errorf("the data directory and its parent must belong to this user: %w", err)
	}
	if err := h.setAsideSavedFiles(); err != nil {
		return err
	}
	h.discardWorkDir() // anything in it belongs to the server that was here before
	info, err := parseLeaderConninfo(r.Source)
	if err != nil {
		return err
	}
	ctx, stopWatching, err := watchLeader(ctx, info)
	if err != nil {
		return fmt.Errorf("cannot copy the leader: %w", err)
	}
	defer stopWatching()
	j := &job{localServer: h, leader: &leaderConn{Rejoin: r, slot: r.Slot, info: info}}
	if j.leader.conn, err = connect(ctx, info, ""); err != nil {
		return fmt.Errorf("cannot copy the leader: %w", err)
	}
	defer j.leader.close()
	copiesConfig, err := j.checkNewServer(ctx, name)
	if err != nil {
		return fmt.Errorf("cannot copy the leader: %w", err)
	}
	spaces, err := j.leader.listTablespaces(ctx, h, "")
	if err = cmp.Or(err, j.checkDestinations(spaces, false)); err == nil {
		_, err = j.prepareNewTablespaces(ctx)
	}
	if err == nil {
		err = j.checkDiskSpace(ctx, h.data, spaces)
	}
	if err == nil {
		err = j.leader.reserveWAL(ctx)
	}
	if err == nil {
		err = j.runBaseBackup(ctx, newDir, "", spaces)
	}
	if unused := filepath.Join(newDir, defaultConfigName); err == nil && !copiesConfig && exists(unused) && !h.includesDefaultConfig() {
		r.Log.Info("the leader does not use the postgresql.conf in its data directory, so the copy has it as postgresql.conf.unused")
		err = os.Rename(unused, unused+".unused")
	}
	if err == nil && FileMode(newDir) != FileMode(h.data) { // the leader allows group access
		err = os.Chmod(h.data, 0o750)
	}
	if err == nil {
		source := formatSetting("primary_conninfo", info.Without("dbname").String())
		err = h.configureCopy(newDir, source+settings+formatSetting("primary_slot_name", r.Slot))
	}
	if err != nil {
		return errors.Join(addCancelCause(ctx, err), os.RemoveAll(newDir))
	}
	j.leader.slotCreated = false
	if err := h.mkdir(h.path("global")); err != nil {
		return err
	}
	return j.moveCopyIntoPlace(newDir)
}

// includesDefaultConfig reports whether a new server's own configuration includes the postgresql.conf in its data directory.
func (h *localServer) includesDefaultConfig() bool {
	var r configReader
	r.read(cmp.Or(h.Config, h.debianConfig()), 0)
	return slices.ContainsFunc(r.paths, func(path string) bool {
		return filepath.Base(path) == defaultConfigName && isSameFile(filepath.Dir(path), h.data)
	})
}

// configureCopy makes a base backup a follower, with the given lines after the leader's settings.
func (h *localServer) configureCopy(dir, lines string) error {
	path := filepath.Join(dir, autoConf)
	conf, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	conf = append(conf, "\n"+repeatZeroDelay(string(conf))+lines...)
	return errors.Join(h.writeFile(path, conf), h.writeFile(filepath.Join(dir, "standby.signal"), nil))
}

// clearEmptiedDir removes an unfinished copy, and what an agent wrote while someone was emptying the data
// directory. If there are other files, it fails and removes nothing.
func (h *localServer) clearEmptiedDir() error {
	entries, err := os.ReadDir(h.data)
	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.Name() == "lost+found" })
	isOther := func(e os.DirEntry) bool {
		return !slices.Contains([]string{copyDirInside, "standby.signal", AgentGuardFile}, e.Name())
	}
	if err != nil || slices.ContainsFunc(entries, isOther) {
		return errors.Join(err, fmt.Errorf("%s is neither empty nor a data directory", h.Data))
	}
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(h.path(e.Name())))
	}
	return err
}

// checkNewServer runs the checks that should not wait until a long copy has ended. It reports whether the copy
// will have the configuration file that the leader uses.
func (j *job) checkNewServer(ctx context.Context, name string) (copiesConfig bool, err error) {
	var follower, hasDefaultConfig, nameTaken, slotTaken bool
	for _, check := range []func(context.Context, *localServer) error{j.leader.checkPrivileges, j.leader.checkIsOtherServer, j.leader.checkIsNotSuperseded} {
		if err := check(ctx, j.localServer); err != nil {
			return false, err
		}
	}
	var config string
	var options, lock []byte
	err = j.leader.conn.QueryRow(ctx, `SELECT pg_is_in_recovery(), current_setting('server_version_num')::int / 10000,
 (pg_stat_file('postgresql.conf', true)).size IS NOT NULL, COALESCE((SELECT setting FROM pg_settings WHERE name = 'config_file'), ''),
 pg_read_binary_file('postmaster.opts', 0, (pg_stat_file('postmaster.opts', true)).size, true), pg_read_binary_file('postmaster.pid'),
 lower($1) = lower(current_setting('cluster_name')) OR EXISTS (SELECT FROM pg_stat_replication WHERE lower(application_name) = lower($1)),
 $2 = current_setting('primary_slot_name') OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $2 AND active)`,
		name, j.Slot).Scan(&follower, &j.major, &hasDefaultConfig, &config, &options, &lock, &nameTaken, &slotTaken)
	external := findExternalConfig(config, string(options), string(lock))
	copiesConfig = hasDefaultConfig && (external == "" || j.isLinkedDefaultConfig(ctx, external, lock))
	switch {
	case err != nil:
		return false, err
	case follower:
		return false, errSourceIsFollower
	case nameTaken:
		return false, fmt.Errorf("another server has the name %s", name)
	case slotTaken:
		return false, fmt.Errorf("another server uses the replication slot %s", j.Slot)
	case j.Config != "" && !exists(j.Config), !copiesConfig && !slices.ContainsFunc([]string{j.Config, j.debianConfig()}, exists):
		return false, errors.New("the new server has no configuration file: write one, and specify it with --config")
	}
	return copiesConfig, errors.Join(j.checkProgram(ctx, "postgres", j.major), j.checkProgram(ctx, "pg_basebackup", j.major))
}

// findExternalConfig returns a running server's configuration file, if its path is known and is not that of the postgresql.conf
// in the data directory. It takes the setting config_file, which few roles may read, and the texts of postmaster.opts and postmaster.pid.
func findExternalConfig(setting, options, lock string) string {
	dir, file, _ := parsePostmasterOpts(options)
	file = filepath.Clean(cmp.Or(setting, file, filepath.Join(dir, defaultConfigName)))
	if !filepath.IsAbs(file) || file == filepath.Join(parseLockedDataDir(lock), defaultConfigName) {
		return ""
	}
	return file
}

// isLinkedDefaultConfig reports whether a path on the leader's host is proved to lead to the postgresql.conf in its data
// directory. Equal texts would not prove that: a copy of the directory can have another pg_hba.conf.
func (j *job) isLinkedDefaultConfig(ctx context.Context, file string, lock []byte) bool {
	var beside []byte
	return filepath.Base(file) == defaultConfigName &&
		j.leader.conn.QueryRow(ctx, "SELECT pg_read_binary_file($1, 0, $2, true)", filepath.Join(filepath.Dir(file), "postmaster.pid"), len(lock)).Scan(&beside) == nil &&
		bytes.Equal(beside, lock)
}
