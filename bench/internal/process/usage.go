package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Usage is the CPU time that some processes have used, including that of threads
// that have ended.
type Usage struct {
	CPU time.Duration // from the CPU-time clocks, in nanoseconds

	ticks     time.Duration // from /proc/PID/stat, to cross-check the CPU field
	processes int
}

// tick is the unit of /proc/PID/stat. USER_HZ is 100 on every architecture that Go
// supports (proc(5)).
const tick = 10 * time.Millisecond

// Since returns the CPU time between two readings. It cross-checks the CPU-time clock against
// /proc/PID/stat, and fails if they differ by more than rounding and the delay between reading them
// can explain.
func (u Usage) Since(before Usage) (time.Duration, error) {
	exact, ticks := u.CPU-before.CPU, u.ticks-before.ticks
	if slack := time.Duration(4*max(1, u.processes))*tick + exact/50; (exact - ticks).Abs() > slack {
		return 0, fmt.Errorf("the CPU clocks disagree: %v by clock_gettime, %v by /proc/PID/stat", exact, ticks)
	}
	return exact, nil
}

// Usage returns the CPU time of the process, its peers and their children.
func (p *Process) Usage() (Usage, error) {
	pids, err := p.listPIDs()
	var sum Usage
	for _, pid := range pids {
		one, oneErr := readUsage(pid)
		sum.CPU, sum.ticks, sum.processes = sum.CPU+one.CPU, sum.ticks+one.ticks, sum.processes+1
		err = errors.Join(err, oneErr)
	}
	return sum, err
}

// Resident returns the resident memory of the process, its peers and their children,
// in bytes.
func (p *Process) Resident() (int64, error) {
	pids, err := p.listPIDs()
	var sum int64
	for _, pid := range pids {
		one, oneErr := readResident(pid)
		sum, err = sum+one, errors.Join(err, oneErr)
	}
	return sum, err
}

func (p *Process) listPIDs() ([]int, error) {
	pids := []int{p.PID()}
	for _, peer := range p.Peers {
		pids = append(pids, peer.PID())
	}
	return addChildren(pids)
}

// ServerCPU returns the CPU time that a PostgreSQL server has used since its start,
// including that of backends that have ended.
func ServerCPU(dataDir string) (time.Duration, error) {
	text, err := os.ReadFile(filepath.Join(dataDir, "postmaster.pid"))
	if err != nil {
		return 0, err
	}
	first, _, _ := strings.Cut(string(text), "\n")
	postmaster, err := strconv.Atoi(first)
	if err != nil {
		return 0, fmt.Errorf("postmaster.pid: %w", err)
	}
	// The time of a backend moves to the postmaster when the backend ends. If that
	// happens during a reading, the backend could be missed or counted twice.
	const attempts = 100
	for range attempts {
		var sum time.Duration
		if sum, err = readTreeCPU(postmaster); err == nil {
			return sum, nil
		}
	}
	return 0, err
}

// readTreeCPU adds up the CPU time of a process and its present and past children.
func readTreeCPU(parent int) (time.Duration, error) {
	before, err := readStat(parent)
	if err != nil {
		return 0, err
	}
	pids, err := addChildren([]int{parent})
	if err != nil {
		return 0, err
	}
	sum := before.childrenCPU
	for _, pid := range pids {
		u, err := readUsage(pid)
		if err != nil {
			return 0, err
		}
		sum += u.CPU
	}
	after, err := readStat(parent)
	if err == nil && after.childrenCPU != before.childrenCPU {
		err = fmt.Errorf("a child of process %d ended during the measurement", parent)
	}
	return sum, err
}

// addChildren returns the given processes and their children.
func addChildren(parents []int) ([]int, error) {
	entries, err := os.ReadDir("/proc")
	pids := slices.Clone(parents)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		// An error means that the process has ended.
		if s, err := readStat(pid); err == nil && slices.Contains(parents, s.parent) {
			pids = append(pids, pid)
		}
	}
	return pids, err
}

// readUsage reads a process's CPU time from /proc/PID/stat and from the exact clock of
// clock_getcpuclockid(3). That clock's ID is the inverted process ID, with the kind of clock (2 for
// scheduled time) in the low three bits (include/linux/posix-timers_types.h).
func readUsage(pid int) (Usage, error) {
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|2), &t); err != nil {
		return Usage{}, fmt.Errorf("CPU clock of process %d: %w", pid, err)
	}
	s, err := readStat(pid)
	return Usage{CPU: time.Duration(t.Nano()), ticks: s.cpu, processes: 1}, err
}

// stat holds some fields of /proc/PID/stat.
type stat struct {
	parent      int
	cpu         time.Duration // utime and stime
	childrenCPU time.Duration // cutime and cstime: the CPU time of children that have ended
}

func readStat(pid int) (stat, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return stat{}, err
	}
	return parseStat(string(text))
}

// parseStat parses /proc/PID/stat, numbering the fields as proc(5) does. Field 2 is the command in
// parentheses, which may itself contain spaces and parentheses.
func parseStat(text string) (stat, error) {
	const first, last = 3, 17
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	if len(fields) <= last-first {
		return stat{}, fmt.Errorf("/proc/PID/stat has too few fields: %q", text)
	}
	var errs []error
	field := func(n int) int {
		v, err := strconv.Atoi(fields[n-first])
		errs = append(errs, err)
		return v
	}
	s := stat{
		parent:      field(4),
		cpu:         time.Duration(field(14)+field(15)) * tick,
		childrenCPU: time.Duration(field(16)+field(17)) * tick,
	}
	if err := errors.Join(errs...); err != nil {
		return stat{}, fmt.Errorf("/proc/PID/stat: %q: %w", text, err)
	}
	return s, nil
}

// readResident returns VmRSS of a process, in bytes.
func readResident(pid int) (int64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(status)) {
		if value, found := strings.CutPrefix(line, "VmRSS:"); found {
			kb, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64)
			return kb << 10, err
		}
	}
	return 0, fmt.Errorf("/proc/%d/status has no VmRSS", pid)
}
