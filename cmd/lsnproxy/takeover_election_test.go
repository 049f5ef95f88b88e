package main

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/demo"
	"github.com/lsnproxy/lsnproxy/internal/handover"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTakeOverElection checks that a proxy that votes or may promote hands that role to the new
// process while a transaction continues in the old process. A new process with a different identity
// is refused.
func TestTakeOverElection(t *testing.T) {
	pgtest.Long(t)
	c := pgtest.Start(t, pgcluster.Options{})
	agent := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) // a fake Patroni that reports the node as leader
	t.Cleanup(agent.Close)
	for _, test := range []struct{ name, settings, other, refusal string }{
		{"voter", "cluster: {id: p1, bind: " + ports.NextAddress() + ", voters: [p1], data: " + t.TempDir() + "}", "cluster.id=p2", "different cluster.id"},
		{"promote", "failover: {mode: promote}", "failover.mode=observe", "different failover.mode"},
		{"patroni", "failover: {patroni: [{node: " + c.Leader().Addr() + ", url: " + agent.URL + "}]}", "", ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			file := proxytest.WriteFile(t, "nodes: ["+c.Leader().Addr()+"]\nshutdown_grace: 1m\n"+test.settings+"\n")
			p := startLsnproxy(t, "serve", "--config", file, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
			m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
			proxytest.WaitReady(t, m[2], 200, "leader")
			connect := func() *pgx.Conn {
				conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/postgres?sslmode=disable")
				pgtest.Must(t, err)
				t.Cleanup(func() { _ = conn.Close(context.Background()) })
				return conn
			}
			conn, busy := connect(), connect()
			proxytest.Exec(t, conn, "CREATE TABLE "+test.name+" (a int)")
			if test.refusal != "" {
				out, err := exec.Command("lsnproxy", "serve", "--config", file, "--listen", m[1], "--http", "", "--set", test.other, "--take-over").CombinedOutput()
				if err == nil || !strings.Contains(string(out), test.refusal) {
					t.Errorf("the new process: %v, %s", err, out)
				}
				p.awaitLine(`msg="take-over failed; this process continues"`)
			}
			proxytest.Exec(t, busy, "BEGIN")
			proxytest.Exec(t, busy, "INSERT INTO "+test.name+" VALUES (1)")
			next := p.upgrade(p.cmd.Process.Pid)
			for range 3 {
				proxytest.Exec(t, conn, "INSERT INTO "+test.name+" VALUES (1)")
			}
			proxytest.Exec(t, busy, "INSERT INTO "+test.name+" VALUES (1)")
			proxytest.Exec(t, busy, "COMMIT")
			p.awaitLine(`msg=stopped`)
			proxytest.Exec(t, busy, "INSERT INTO "+test.name+" VALUES (1)")
			pgtest.Must(t, syscall.Kill(next, syscall.SIGTERM))
			p.awaitLine(`msg=stopped`)
		})
	}
}

// TestTakeOverElectionResumed checks that the old process rejoins the election if the new process
// takes the election state and disconnects before it serves.
func TestTakeOverElectionResumed(t *testing.T) {
	pgtest.Long(t)
	c := pgtest.Start(t, pgcluster.Options{})
	file := proxytest.WriteFile(t, "nodes: ["+c.Leader().Addr()+"]\ncluster: {id: p1, bind: "+ports.NextAddress()+", voters: [p1], data: "+t.TempDir()+"}\n")
	p := startLsnproxy(t, "serve", "--config", file, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	proxytest.WaitReady(t, m[2], 200, "leader")
	conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+m[1]+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer conn.Close(context.Background())
	own := mustLoad(t, config.Source{File: file})
	k := own.Cluster
	link, err := handover.Dial(handover.SocketPath(m[1]))
	pgtest.Must(t, err)
	body := mustMarshal(t, handover.Request{Version: handover.ProtocolVersion, Identity: handover.Identity{Mode: own.Failover.Mode.String(), ID: k.ID, Bind: k.Bind, Label: k.Label, Data: k.Data}})
	pgtest.Must(t, link.Send(handover.Message{Kind: handover.KindRequest, Body: []byte(body)}))
	response, err := link.Receive()
	pgtest.Must(t, err)
	var o handover.Offer
	pgtest.Must(t, json.Unmarshal(response.Body, &o))
	if response.Kind != handover.KindOffer || o.Version != handover.ProtocolVersion || len(response.Files) != len(o.Sockets) || o.Refusal != "" {
		t.Fatalf("unexpected offer %q with %d sockets: %s", response.Kind, len(response.Files), response.Body)
	}
	response.CloseFiles()
	pgtest.Must(t, link.Send(handover.Message{Kind: handover.KindElectionStateRequest}))
	left, err := link.Receive()
	for err == nil && left.Kind == handover.KindElection { // the old process asks for its write lease as soon as it has left
		left, err = link.Receive()
	}
	if err != nil || left.Kind != handover.KindElectionState {
		t.Fatalf("%q, %v", left.Kind, err)
	}
	proxytest.Exec(t, conn, "CREATE TABLE meanwhile (a int)")
	pgtest.Must(t, link.Close())
	p.awaitLine(`msg="rejoined the election after a failed take-over"`)
	pgtest.Eventually(t, "it coordinates again", func() bool {
		proxytest.Exec(t, conn, "INSERT INTO meanwhile VALUES (1)")
		s := fetchStatus(t, m[2]).Cluster
		return s.Coordinator == "p1" && s.Trouble == ""
	})
	next := p.upgradeAndWait(p.cmd.Process.Pid)
	proxytest.Exec(t, conn, "INSERT INTO meanwhile VALUES (1)")
	pgtest.Must(t, syscall.Kill(next, syscall.SIGTERM))
	p.awaitLine(`msg=stopped`)
}

// replaceMember starts a new process for a member with --take-over, and waits until the old process
// has exited.
func replaceMember(t *testing.T, f *demo.Fleet, m *demo.Member) {
	t.Helper()
	done, err := startTakeOver(f, m)
	pgtest.Must(t, err)
	awaitClosed(t, m.ID+" serves all clients by another process", done)
}

func awaitClosed(t *testing.T, what string, done <-chan struct{}) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(2 * time.Minute):
		t.Fatal("timed out waiting until: " + what)
	}
}

// upgradeMember sends SIGUSR2 to a member, waits until the old process has exited, and returns the
// new PID.
func upgradeMember(t *testing.T, m *demo.Member) (pid int) {
	t.Helper()
	pgtest.Must(t, m.Cmd.Process.Signal(syscall.SIGUSR2))
	awaitClosed(t, m.ID+" serves all clients by the process that it has started", m.Exited)
	log, err := os.ReadFile(m.LogFile)
	pgtest.Must(t, err)
	all := regexp.MustCompile(`msg="started a new process to take over" process=(\d+)`).FindAllSubmatch(log, -1)
	pid, err = strconv.Atoi(string(all[len(all)-1][1]))
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGKILL) })
	return pid
}

// TestTakeOverFleet replaces three proxies in promote mode one after another under load, with
// --take-over and with SIGUSR2. No transaction may fail.
func TestTakeOverFleet(t *testing.T) {
	pgtest.Long(t)
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	f := startTestFleet(t, c, nil, "shutdown_grace=2m")
	var load []*pgbenchRun
	for i, m := range f.Members {
		_, port, _ := strings.Cut(m.ClientAddr, ":")
		if i == 0 {
			if out, err := exec.Command(c.Program("pgbench"), "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-i", "-q", "postgres").CombinedOutput(); err != nil {
				t.Fatalf("%s", out)
			}
		}
		load = append(load, startPgbench(t, c, port, "-c", "2", "-T", "3600", "-l", "--log-prefix=load"))
	}
	for _, m := range f.Members {
		replaceMember(t, f, m)
	}
	for _, m := range f.Members {
		upgradeMember(t, m)
	}
	for i, l := range load {
		l.stop()
		count, longest := readPgbenchLogs(t, l.cmd.Dir)
		t.Logf("%s: %d transactions, the longest took %v", f.Members[i].ID, count, longest)
	}
	for _, m := range f.Members {
		if s, err := m.Status(t.Context()); err != nil || s.Cluster.Lease.Seconds == 0 || len(s.Cluster.Voters) != 3 {
			t.Errorf("%s after all: %+v, %v", m.ID, s.Cluster, err)
		}
	}
}
