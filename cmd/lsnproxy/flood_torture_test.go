//go:build torture

package main

import (
	"context"
	"flag"
	"io"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

var idleClients = flag.Int("idlers", 5000, "number of flood clients that never log in; the other kinds scale with it")

const (
	minRounds      = 4
	maxRounds      = 12 // extra rounds even out other load on this machine
	floodSeconds   = 5
	reconnectDelay = 10 * time.Second // how long a disconnected flood client waits
	maxFloodMemory = 256 << 20        // the limit that docs/security.md promises
)

// TestTortureFlood measures the throughput of 16 pgbench clients during a flood of useless
// connections: 5,000 never log in, 1,000 send one byte a second, and 100 never read a large result.
// Disconnected flood clients reconnect. Rounds with and without the flood alternate, so that other
// load on the machine affects both, and rounds are added while the result is below the target.
func TestTortureFlood(t *testing.T) {
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	owner, err := pgx.Connect(t.Context(), c.Leader().URL("postgres"))
	pgtest.Must(t, err)
	defer owner.Close(t.Context())
	proxytest.Exec(t, owner, "CREATE ROLE deaf LOGIN")
	program := filepath.Join(t.TempDir(), "lsnproxy") // a normal build, without the test's race detector
	if out, err := exec.Command("go", "build", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	p := startProcess(t, program, "serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--node", c.Nodes()[0].Addr(), "--node", c.Nodes()[1].Addr())
	m := p.awaitLine(`msg=serving .*clients=(\S+) http=(\S+)`)
	clients, httpAddr := m[1], m[2]
	go func() { // drains the output until the process exits
		for p.lines.Scan() {
		}
	}()
	proxytest.WaitReady(t, httpAddr, 200, "usable followers: 1 of 1")
	runPgbench(t, c, clients, "--initialize", "--quiet", "--scale=5")
	work := func() float64 {
		out := runPgbench(t, c, clients, "--no-vacuum", "--select-only", "--protocol=prepared", "--client=16", "--jobs=2", "--time="+strconv.Itoa(floodSeconds))
		n, err := strconv.ParseFloat(regexp.MustCompile(`actually processed: (\d+)`).FindStringSubmatch(out)[1], 64)
		pgtest.Must(t, err)
		return n / floodSeconds
	}
	work() // warm up, so that the proxy has loaded the catalog

	var quiet, flooded float64
	rounds := 0
	for ; rounds < minRounds || rounds < maxRounds && flooded < 0.9*quiet; rounds++ {
		quiet += work()
		stop := startFlood(t, clients, *idleClients)
		sleepUnlessDone(t.Context(), reconnectDelay+2*time.Second) // let the disconnected flood clients reconnect
		flooded += work()
		stop()
	}
	memory := peakRSS(t, p.cmd.Process.Pid)
	t.Logf("%.0f transactions a second, %.0f in the flood; %d MB", quiet/float64(rounds), flooded/float64(rounds), memory>>20)
	if flooded < 0.9*quiet {
		t.Errorf("the flood takes %.0f percent of the throughput", 100*(1-flooded/quiet))
	}
	if memory > maxFloodMemory {
		t.Errorf("the proxy had %d MB", memory>>20)
	}
}

// runPgbench runs pgbench and returns its output. The test fails if any client is refused.
func runPgbench(t *testing.T, c *pgcluster.Cluster, address string, args ...string) string {
	t.Helper()
	host, port, _ := net.SplitHostPort(address) // the proxy logged a valid address
	cmd := exec.CommandContext(t.Context(), c.Program("pgbench"), append(args, "--host="+host, "--port="+port, "--username=postgres", "postgres")...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// startFlood starts the flood clients and returns when all have connected. They run until stop is
// called.
func startFlood(t *testing.T, address string, idle int) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	var connected atomic.Int64
	for n, behave := range map[int]func(context.Context, net.Conn){idle: sendNothing, idle / 5: sendSlowly, idle / 50: neverRead} {
		for range n {
			all.Go(func() {
				for first := true; ctx.Err() == nil; first = false {
					c, err := net.Dial("tcp", address)
					if err == nil {
						if first {
							connected.Add(1)
						}
						hangUp := context.AfterFunc(ctx, func() { _ = c.Close() })
						behave(ctx, c)
						hangUp()
						_ = c.Close()
					}
					sleepUnlessDone(ctx, reconnectDelay)
				}
			})
		}
	}
	pgtest.Eventually(t, "the flood", func() bool { return connected.Load() >= int64(idle+idle/5+idle/50) })
	return func() {
		cancel()
		all.Wait()
	}
}

func sleepUnlessDone(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func sendNothing(_ context.Context, c net.Conn) { _, _ = io.Copy(io.Discard, c) }

// sendSlowly sends a startup packet of the maximum length at one byte a second.
func sendSlowly(ctx context.Context, c net.Conn) {
	for _, b := range append([]byte{0, 0, 0x27, 0x10, 0, 3, 0, 0}, make([]byte, 10_000)...) {
		if _, err := c.Write([]byte{b}); err != nil {
			return
		}
		sleepUnlessDone(ctx, time.Second)
	}
}

// neverRead logs in, requests a result larger than any buffer, and never reads it.
func neverRead(ctx context.Context, c net.Conn) {
	f := pgproto3.NewFrontend(c, c)
	f.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "deaf", "database": "postgres"}})
	if f.Flush() != nil {
		return
	}
	for ready := false; !ready; {
		msg, err := f.Receive()
		if err != nil {
			return
		}
		_, ready = msg.(*pgproto3.ReadyForQuery)
	}
	f.Send(&pgproto3.Query{String: "SELECT repeat('x', 100000), generate_series(1, 1000000)"})
	if f.Flush() == nil {
		sleepUnlessDone(ctx, math.MaxInt64)
	}
}

// peakRSS returns the peak resident memory of a process in bytes.
func peakRSS(t *testing.T, pid int) int64 {
	t.Helper()
	status, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	pgtest.Must(t, err)
	kB, err := strconv.ParseInt(string(regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)[1]), 10, 64)
	pgtest.Must(t, err)
	return kB << 10
}
