package rejoin

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// settingDefaults has the defaults of settings that most servers leave alone. They are the same in all supported versions,
// and no environment variable or short option changes them.
var settingDefaults = map[string]string{
	"archive_command": "", "archive_library": "", "archive_mode": "off", "restore_command": "", "recovery_end_command": "",
	"cluster_name": "", "primary_conninfo": "", "primary_slot_name": "", "promote_trigger_file": "",
	"hot_standby": "on", "recovery_min_apply_delay": "0", targetTimeline: "latest",
	"recovery_target": "", "recovery_target_lsn": "", "recovery_target_name": "", "recovery_target_time": "", "recovery_target_xid": "",
}

// ReadSetting returns the value that a setting has when the server starts. It changes nothing.
func (r *Rejoin) ReadSetting(ctx context.Context, name string) (string, error) {
	h, err := r.locateServer(ctx)
	if err != nil {
		return "", err
	}
	return h.readSetting(ctx, name)
}

// readSetting returns the value that a setting will have when the server starts. A run of postgres -C takes
// about 25 ms, for which a leader's restart would wait, so it is left out for a setting that nothing names.
// findConfig is what reports an invalid configuration.
func (h *localServer) readSetting(ctx context.Context, name string) (string, error) {
	if value, known := settingDefaults[name]; known && !h.mayBeSet(name) {
		return value, nil
	}
	return h.askServerForSetting(ctx, name)
}

func (h *localServer) askServerForSetting(ctx context.Context, name string) (string, error) {
	args := append([]string{"-D", h.startDir}, h.serverArgs(h.options...)...)
	out, err := h.runProgramWithEnv(ctx, nil, "postgres", append(args, "-C", name)...)
	return strings.TrimRight(out.stdout, "\n"), err
}

// mayBeSet is false only if neither the server's options nor any of its configuration files contain the name, comment lines aside.
func (h *localServer) mayBeSet(name string) bool {
	hasName := func(text string) bool {
		return strings.Contains(normalizeSettingName(text), name)
	}
	lines, complete := h.readConfigLines()
	return !complete || slices.ContainsFunc(h.options, hasName) || slices.ContainsFunc(lines, func(l configLine) bool { return hasName(l.text) })
}

// configLine is a line of a configuration file that is neither empty nor a comment.
type configLine struct {
	path   string
	offset int64
	text   string
}

// readConfigLines returns the lines of all of the server's configuration files. Unless complete is set, PostgreSQL may find more.
func (h *localServer) readConfigLines() (lines []configLine, complete bool) {
	var r configReader
	r.read(h.config, 0)
	r.read(h.path(autoConf), 0)
	return r.lines, !r.incomplete
}

type configReader struct {
	lines      []configLine
	paths      []string // also of files that could not be read
	incomplete bool
}

const (
	maxIncludeDepth = 10   // PostgreSQL's limit for nested configuration files
	maxConfigFiles  = 1000 // a directory whose files include it again would otherwise be read almost for ever
)

var includeLine = regexp.MustCompile(`(?i)^\s*include(?:_if_exists|_dir)?[\s=]*(?:'([^']*)'|([^\s#']+))\s*(?:#|$)`)

// read adds the lines of a file, and of those that it includes.
func (r *configReader) read(path string, depth int) {
	if r.paths = append(r.paths, path); depth > maxIncludeDepth || len(r.paths) > maxConfigFiles {
		r.incomplete = true
		return
	}
	text, err := os.ReadFile(path)
	r.incomplete = r.incomplete || err != nil
	var offset int64
	for line := range strings.Lines(string(text)) {
		switch content := strings.ToLower(strings.TrimSpace(line)); {
		case strings.HasPrefix(content, "include"):
			r.include(path, line, depth)
		case content != "" && content[0] != '#':
			r.lines = append(r.lines, configLine{path, offset, line})
		}
		offset += int64(len(line))
	}
}

func (r *configReader) include(from, line string, depth int) {
	m := includeLine.FindStringSubmatch(line)
	if m == nil {
		r.incomplete = true
		return
	}
	name := m[1] + m[2]
	if strings.Contains(name, `\`) || strings.Contains(name, "..") { // an escape, or a path that may go back through a link
		r.incomplete = true
	}
	for _, file := range listIncludedFiles(from, name) {
		r.read(file, depth+1)
	}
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
