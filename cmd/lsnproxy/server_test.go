package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestPowerCutAndDeadServer takes a single proxy with durability sync through two power cuts. After
// the first, the leader returns as a follower. After the second, it stays down, and so does a
// follower until it is declared dead.
func TestPowerCutAndDeadServer(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 2})
	nodes := cluster.Nodes()
	pgtest.Must(t, nodes[0].Set(pgtest.Soon(t), "synchronous_standby_names", "ANY 1 (*)"))
	memory := filepath.Join(t.TempDir(), "timeline")
	var proxy *process
	var clients, httpAddr string
	startProxy := func() {
		proxy = startLsnproxy(t, "serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0",
			"--node", nodes[0].Addr(), "--node", nodes[1].Addr(), "--node", nodes[2].Addr(),
			"--set", "monitor.interval=50ms", "--set", "monitor.memory="+memory,
			"--set", "failover.mode=promote", "--set", "failover.durability=sync", "--set", "failover.timeout=1s",
			"--set", "failover.require_standby=false")
		m := proxy.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
		clients, httpAddr = m[1], m[2]
	}
	query := func(sql string) (count int) {
		t.Helper()
		conn, err := pgx.Connect(pgtest.Soon(t), "postgres://postgres@"+clients+"/postgres?sslmode=disable")
		pgtest.Must(t, err)
		defer conn.Close(t.Context())
		proxytest.Exec(t, conn, sql)
		pgtest.Must(t, conn.QueryRow(pgtest.Soon(t), "SELECT count(*) FROM t").Scan(&count))
		return count
	}
	awaitStored := func(timeline string) {
		t.Helper()
		pgtest.Eventually(t, "the marker slots of all servers are stored", func() bool {
			text, _ := os.ReadFile(memory) // the file may not exist yet
			_, servers, _ := strings.Cut(string(text), `"servers":`)
			standbys, _, _ := strings.Cut(string(text), `"servers":`)
			return strings.Contains(standbys, `"timeline":`+timeline+`,"sync"`) && !strings.Contains(standbys, `"change"`) &&
				strings.Count(standbys, `"mark"`) == 3 && strings.Count(servers, `"mark"`) == 2
		})
	}
	cutPower := func(returning ...*pgcluster.Node) {
		t.Helper()
		proxy.signal(syscall.SIGKILL)
		for _, n := range nodes {
			pgtest.Must(t, n.Stop(pgcluster.Immediate))
		}
		for _, n := range returning {
			pgtest.Must(t, n.Start(t.Context()))
		}
		startProxy()
	}

	startProxy()
	proxytest.WaitReady(t, httpAddr, 200, "leader "+nodes[0].Addr())
	awaitStored("1")
	if text := runToExit(t, false, "server", "dead", nodes[0].Addr(), "--http", httpAddr); !strings.Contains(text, "it is the leader") {
		t.Errorf("declaring the leader dead: %s", text)
	}
	query("CREATE TABLE t AS SELECT 1 AS a")

	pgtest.Must(t, nodes[0].WriteFile("standby.signal", nil))
	cutPower(nodes[0])
	proxytest.WaitReady(t, httpAddr, 200, "leader "+nodes[0].Addr())
	for _, n := range nodes[1:] {
		pgtest.Must(t, n.Start(t.Context()))
	}
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 2 of 2")
	awaitStored("2")
	if n := query("INSERT INTO t VALUES (2)"); n != 2 {
		t.Errorf("%d rows after the first power cut", n)
	}
	pgtest.Must(t, cluster.WaitStreaming(pgtest.Soon(t)))

	cutPower(nodes[2])
	proxy.awaitLine(`blocked=true.*lsnproxy server dead ` + nodes[1].Addr())
	if text := runToExit(t, false, "server", "dead", nodes[1].Addr(), "--http", httpAddr); !strings.Contains(text, "can lose acknowledged commits") {
		t.Errorf("without consent: %s", text)
	}
	if text := runToExit(t, true, "server", "dead", nodes[1].Addr(), "--accept-data-loss", "--http", httpAddr); !strings.Contains(text, "DATA LOSS ACCEPTED") {
		t.Errorf("with consent: %s", text)
	}
	proxytest.WaitReady(t, httpAddr, 200, "leader "+nodes[2].Addr())
	if n := query("SELECT"); n != 2 {
		t.Errorf("%d rows after the second power cut", n)
	}

	proxy.signal(syscall.SIGKILL)
	pgtest.Must(t, nodes[1].Start(t.Context()))
	startProxy()
	pgtest.Eventually(t, "the server is still dead", func() bool {
		return strings.Contains(mustMarshal(t, fetchStatus(t, httpAddr)), "declared dead, although it responds")
	})
	proxytest.WaitReady(t, httpAddr, 200, "leader "+nodes[2].Addr()+", usable followers: 0")
	runToExit(t, true, "server", "revive", nodes[1].Addr(), "--http", httpAddr)
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 1")
}
