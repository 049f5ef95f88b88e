package rejoin

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// callerVariable names an environment variable that holds a directory. If it is set, the test
// binary runs the file "program" there through Rejoin, instead of running tests.
const callerVariable = "LSNPROXY_TEST_CALLER"

// A program started by Rejoin ends when lsnproxy is killed.
func TestProgramsDieWithTheirCaller(t *testing.T) {
	dir := t.TempDir()
	pidFile := filepath.Join(dir, "pid")
	must(t, os.WriteFile(filepath.Join(dir, "program"), []byte("#!/bin/sh\necho $$ > "+pidFile+"\nexec sleep 1000\n"), 0o755))
	caller := exec.Command(os.Args[0])
	caller.Env = append(os.Environ(), callerVariable+"="+dir)
	must(t, caller.Start())
	pid := 0
	eventually(t, "the program runs", func() bool {
		text, _ := os.ReadFile(pidFile)
		pid, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return pid != 0
	})
	must(t, syscall.Kill(pid, 0))
	must(t, caller.Process.Kill())
	_ = caller.Wait()
	eventually(t, "the program has ended", func() bool {
		stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
		return err != nil || strings.Contains(string(stat), ") Z ") // the new parent may not have reaped the zombie yet
	})
}

func TestFindLastError(t *testing.T) {
	const cause, refusal, last = "FATAL:  recovery aborted", "FATAL:  the database system is starting up", "LOG:  shut down"
	for log, want := range map[string]string{cause + "\n" + refusal + "\n" + last: cause, refusal + "\n" + last: last} {
		if got := findLastError(log); got != want {
			t.Errorf("%q: %q, want %q", log, got, want)
		}
	}
}
