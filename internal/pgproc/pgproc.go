// Package pgproc finds the processes of a local PostgreSQL server in /proc.
package pgproc

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// List returns the IDs of all processes.
func List() (all []int) {
	entries, _ := os.ReadDir("/proc") // a partial list is still useful
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			all = append(all, pid)
		}
	}
	return all
}

// ListChildren returns the child processes of a process, oldest first.
func ListChildren(pid int) (all []int) {
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", pid)) // empty if the process has exited
	for field := range strings.FieldsSeq(string(children)) {
		child, _ := strconv.Atoi(field) // the kernel writes only numbers
		all = append(all, child)
	}
	return all
}

// ReadEnvironment returns the environment variables with which a process was started.
func ReadEnvironment(pid int) []string {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ") // empty if the process has exited
	return slices.DeleteFunc(strings.Split(string(text), "\x00"), func(v string) bool { return !strings.Contains(v, "=") })
}

// ReadTitle returns the title of a process.
func ReadTitle(pid int) string {
	title, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline") // empty if there is no such process
	return string(title)
}

// A client's title begins with its role, which can have any name. It also has "host(port)" or "[local]".
var auxiliaryTitle = regexp.MustCompile(`^postgres: (?:.*: )?(startup|background writer|walwriter|walreceiver|archiver)(?:[ \x00][^(\[:]*)?$`)

// ParseAuxiliaryTitle returns the kind of auxiliary process that has the title, or "".
func ParseAuxiliaryTitle(title string) (kind string) {
	if m := auxiliaryTitle.FindStringSubmatch(title); m != nil {
		return m[1]
	}
	return ""
}

// FindAuxiliary returns the ID of the postmaster's auxiliary process of the given kind, or 0. Only the
// archiver starts after the WAL writer, so the search for another kind ends there, and skips most clients.
func FindAuxiliary(postmaster int, kind string) int {
	for _, child := range ListChildren(postmaster) {
		switch found := ParseAuxiliaryTitle(ReadTitle(child)); {
		case found == kind:
			return child
		case found == "walwriter" && kind != "archiver":
			return 0
		}
	}
	return 0
}

var (
	segmentInTitle         = regexp.MustCompile(`\b[0-9A-F]{8}([0-9A-F]{16})\b`)
	streamingReceiverTitle = regexp.MustCompile(`: walreceiver +streaming `)
)

// ParseSegment returns the WAL segment that the title of a startup process names, without its timeline, or "".
func ParseSegment(title string) string {
	if m := segmentInTitle.FindStringSubmatch(title); m != nil {
		return m[1]
	}
	return ""
}

// IsStreaming reports whether the title of the postmaster's WAL receiver says that it streams.
func IsStreaming(postmaster int) bool {
	return streamingReceiverTitle.MatchString(ReadTitle(FindAuxiliary(postmaster, "walreceiver")))
}

// StopArchiver is for a server that is about to be stopped. Its archiver, even a suspended one, finishes
// its current file and begins no other. The result is that process, or 0 if there is none.
func StopArchiver(postmaster int) int {
	pid := FindAuxiliary(postmaster, "archiver")
	if pid == 0 || syscall.Kill(pid, syscall.SIGTERM) != nil || syscall.Kill(pid, syscall.SIGCONT) != nil {
		return 0
	}
	return pid
}

// EndsContainer reports whether the exit of a process is known to end all others in this PID namespace.
func EndsContainer(pid int) bool {
	name, _ := os.ReadFile("/proc/1/comm") // empty if this user may not see that process
	return pid == 1 || isOnlyCommandOfInit(pid, strings.TrimSpace(string(name)), ListChildren(1))
}

// isOnlyCommandOfInit reports whether process 1, with the given name and children, has started the process pid, and exits with it.
func isOnlyCommandOfInit(pid int, name string, children []int) bool {
	return slices.Contains([]string{"tini", "tini-static", "docker-init", "dumb-init"}, name) && len(children) > 0 && children[0] == pid
}
