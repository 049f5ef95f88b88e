package pgproc

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestParseAuxiliaryTitle(t *testing.T) {
	for title, want := range map[string]string{
		"postgres: startup \x00\x00": "startup", "postgres: 15/main: startup recovering 000000010000000000000003 waiting": "startup",
		"postgres: startup: walwriter \x00": "walwriter", "postgres: a: b: background writer": "background writer",
		"postgres: db1: startup shop 10.0.0.1(5000) idle": "", "postgres: startup shop [local] idle": "", "postgres: startup shop ::1(5000) idle": "",
		"postgres: startup: checkpointer ": "", "postgres: autovacuum worker startup": "",
		"postgres: db2: walreceiver streaming 0/5FF6000": "walreceiver", "postgres: walreceiver shop [local] idle": "",
	} {
		if got := ParseAuxiliaryTitle(title); got != want {
			t.Errorf("%q: %q, want %q", title, got, want)
		}
	}
}

func TestFindAuxiliary(t *testing.T) {
	// The cluster_name is also a kind of process. Each child ends with its standard input.
	postmaster := exec.Command("bash", "-c", `for kind in checkpointer 'background writer' walwriter archiver; do
		(exec -a "postgres: startup: $kind" cat) <&0 & done; wait`)
	input, err := postmaster.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := postmaster.Start(); err != nil {
		t.Fatal(err)
	}
	defer postmaster.Wait()
	defer input.Close()

	var children []int
	lacksTitle := func(pid int) bool { return !strings.HasPrefix(ReadTitle(pid), "postgres: ") }
	for deadline := time.Now().Add(time.Minute); len(children) < 4 || slices.ContainsFunc(children, lacksTitle); time.Sleep(time.Millisecond) {
		if children = ListChildren(postmaster.Process.Pid); time.Now().After(deadline) {
			t.Fatalf("the children did not start: %v", children)
		}
	}
	for kind, want := range map[string]int{"startup": 0, "background writer": children[1], "walwriter": children[2], "archiver": children[3]} {
		if got := FindAuxiliary(postmaster.Process.Pid, kind); got != want {
			t.Errorf("%s: process %d, want %d of %v", kind, got, want, children)
		}
	}
}

func TestInitThatEndsWithTheServer(t *testing.T) {
	for _, c := range []struct {
		name     string
		children []int
		want     bool
	}{
		{"docker-init", []int{7, 9}, true},
		{"tini", []int{5, 7}, false}, // its command outlasts the server, which pg_ctl has left to it
		{"pause", []int{7}, false},
		{"tini", nil, false},
	} {
		if isOnlyCommandOfInit(7, c.name, c.children) != c.want {
			t.Errorf("%+v", c)
		}
	}
}
