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

// callerVariable names an environment variable that holds a program's path. If it is set, the test
// binary runs that program through Rejoin, instead of running tests.
const callerVariable = "LSNPROXY_TEST_CALLER"

// A program started by Rejoin ends when lsnproxy is killed.
func TestProgramsDieWithTheirCaller(t *testing.T) {
	checkDiesWithCaller(t, "program", "echo $$ >$0.pid; exec sleep 1000")
	checkDiesWithCaller(t, "pg_basebackup", "sleep 1000 & sleep 0.5; echo $! >$0.pid; wait") // it forks once it has connected
}

// checkDiesWithCaller runs a script, which writes the ID of the process that must end to $0.pid.
func checkDiesWithCaller(t *testing.T, name, script string) {
	t.Helper()
	program := filepath.Join(t.TempDir(), name)
	pidFile := program + ".pid"
	must(t, os.WriteFile(program, []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	caller := exec.Command(os.Args[0])
	caller.Env = append(os.Environ(), callerVariable+"="+program)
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
