package main

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
)

// TestProxies checks that three proxies elect a coordinator, elect another when it is killed, and
// accept `lsnproxy voter` commands at any proxy.
func TestProxies(t *testing.T) {
	ids := []string{"p1", "p2", "p3"}
	var gossip []string
	for range ids {
		gossip = append(gossip, ports.NextAddress())
	}
	processes, httpAddr := map[string]*process{}, map[string]string{}
	for i, id := range ids {
		file := proxytest.WriteFile(t, fmt.Sprintf(`
nodes: ["127.0.0.1:1"]
listen: 127.0.0.1:0
http: 127.0.0.1:0
shutdown_grace: 0
cluster: {id: %s, bind: %q, join: %s, data: %q, voters: [p1, p2, p3], heartbeat: 50ms, election: 500ms, lease: 2s}
`, id, gossip[i], mustMarshal(t, gossip), t.TempDir()))
		processes[id] = startLsnproxy(t, "serve", "--config", file)
		httpAddr[id] = processes[id].awaitLine(`msg=serving .* http=(\S+)`)[1]
	}
	// wait waits until cond holds on all proxies in among, and returns the last proxy's cluster
	// status.
	wait := func(what string, among []string, cond func(*admin.Cluster) bool) (c *admin.Cluster) {
		t.Helper()
		for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
			all := true
			for _, id := range among {
				c = fetchStatus(t, httpAddr[id]).Cluster
				all = all && cond(c)
			}
			if all {
				return c
			}
			if time.Now().After(end) {
				t.Fatalf("timed out waiting until: %s: %+v", what, c)
			}
		}
	}
	first := wait("all have one coordinator", ids, func(c *admin.Cluster) bool {
		return c.Coordinator != "" && len(c.Members) == 3 && len(c.Voters) == 3 && c.Trouble == ""
	}).Coordinator
	var others []string
	for _, id := range ids {
		if id != first {
			others = append(others, id)
		}
	}
	text := runToExit(t, false, "status", "--http", httpAddr[others[0]]) // fails because no server accepts writes
	if !regexp.MustCompile(`coordinator: +`+first+`, term`).MatchString(text) || !strings.Contains(text, httpAddr[first]) {
		t.Errorf("status prints\n%s", text)
	}
	runToExit(t, true, "voter", "remove", others[1], "--http", httpAddr[others[1]]) // this proxy redirects to the coordinator
	wait("one has no vote", ids, func(c *admin.Cluster) bool { return len(c.Voters) == 2 })
	runToExit(t, true, "voter", "add", others[1], "--http", httpAddr[first])
	wait("it has one again", ids, func(c *admin.Cluster) bool { return len(c.Voters) == 3 })
	if text := runToExit(t, false, "voter", "add", "nobody", "--http", httpAddr[first]); !strings.Contains(text, "nobody is not a live member") {
		t.Errorf("voter add nobody: %s", text)
	}

	processes[first].signal(syscall.SIGKILL)
	wait("the others have another coordinator", others, func(c *admin.Cluster) bool {
		return c.Coordinator != "" && c.Coordinator != first
	})
	for _, id := range others {
		processes[id].signal(syscall.SIGTERM)
		processes[id].wantExit(0)
	}
}

func fetchStatus(t *testing.T, httpAddr string) (s admin.Status) {
	t.Helper()
	_, body := proxytest.Get(t, httpAddr, "/status")
	if err := json.Unmarshal([]byte(body), &s); err != nil {
		t.Fatalf("%s: %v", body, err)
	}
	return s
}

// runToExit runs lsnproxy, checks that it succeeds or fails as ok says, and returns its output.
func runToExit(t *testing.T, ok bool, args ...string) string {
	t.Helper()
	out, err := exec.Command("lsnproxy", args...).CombinedOutput()
	if (err == nil) != ok {
		t.Errorf("%v: %v\n%s", args, err, out)
	}
	return string(out)
}

func mustMarshal(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
