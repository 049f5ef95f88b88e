package pgcluster_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/goleak"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// TestMain runs the tests or, in a child process started by a crash test, runCrashingCaller.
func TestMain(m *testing.M) {
	if dir := os.Getenv(crashVariable); dir != "" {
		runCrashingCaller(dir)
		return
	}
	goleak.VerifyTestMain(m)
}

// testContext returns a context that times out after a minute.
func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// dial connects to url and closes the connection when the test ends.
func dial(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(testContext(t), url)
	must(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = conn.Close(ctx)
	})
	return conn
}

// exec runs one statement on a node.
func exec(t *testing.T, n *pgcluster.Node, sql string) {
	t.Helper()
	conn := dial(t, n.URL("postgres"))
	_, err := conn.Exec(testContext(t), sql)
	must(t, err)
}

// queryValue runs a query on a node and returns its single value.
func queryValue[T any](t *testing.T, n *pgcluster.Node, sql string) T {
	t.Helper()
	var v T
	must(t, dial(t, n.URL("postgres")).QueryRow(testContext(t), sql).Scan(&v))
	return v
}

// processesUnder lists the processes whose working directory is under dir, or whose command line
// contains dir.
func processesUnder(t *testing.T, dir string) []string {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*")
	must(t, err)
	var found []string
	for _, p := range all {
		cwd, _ := os.Readlink(p + "/cwd") // the process may have ended
		args, _ := os.ReadFile(p + "/cmdline")
		if strings.HasPrefix(cwd, dir) || bytes.Contains(args, []byte(dir)) {
			found = append(found, p+" "+string(bytes.ReplaceAll(args, []byte{0}, []byte{' '})))
		}
	}
	return found
}

// shmSegmentID returns the ID of a running server's System V shared memory segment.
func shmSegmentID(t *testing.T, n *pgcluster.Node) string {
	t.Helper()
	file, err := os.ReadFile(filepath.Join(n.DataDir(), "postmaster.pid"))
	must(t, err)
	lines := strings.Split(string(file), "\n")
	if len(lines) < 7 || len(strings.Fields(lines[6])) != 2 {
		t.Fatalf("lock file:\n%s", file)
	}
	return strings.Fields(lines[6])[1]
}

func segmentExists(t *testing.T, id string) bool {
	t.Helper()
	text, err := os.ReadFile("/proc/sysvipc/shm")
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) > 1 && fields[1] == id {
			return true
		}
	}
	return false
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after 30 s waiting until: %s", what)
		}
	}
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return os.IsNotExist(err)
}

// serverPids returns the PIDs of the processes that processesUnder finds, including the watchdog.
func serverPids(t *testing.T, dir string) []int {
	t.Helper()
	var pids []int
	for _, line := range processesUnder(t, dir) {
		var pid int
		if _, err := fmt.Sscanf(line, "/proc/%d ", &pid); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		pids = append(pids, pid)
	}
	return pids
}

// groupAndSession returns the process group and the session of a process
// (proc(5), stat, fields 5 and 6).
func groupAndSession(pid int) (group, session string, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return "", "", err
	}
	_, after, _ := strings.Cut(string(text), ") ")
	fields := strings.Fields(after)
	return fields[2], fields[3], nil
}

// tempDir creates a directory that the servers' account can enter. That is not true of t.TempDir
// when the test runs as root.
func tempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "pgcluster-test-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	must(t, os.Chmod(dir, 0o755))
	return dir
}
