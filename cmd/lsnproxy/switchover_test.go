package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestSwitchover checks that pgbench sees no error during repeated switchovers.
func TestSwitchover(t *testing.T) {
	pgtest.Long(t)
	runSwitchovers(t, 2)
}

func runSwitchovers(t *testing.T, times int) {
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 2})
	f := startTestFleet(t, cluster, nil, "leader_wait=30s")
	host, port, err := net.SplitHostPort(f.Members[0].ClientAddr)
	pgtest.Must(t, err)
	pgbench := func(args ...string) *exec.Cmd {
		cmd := exec.Command(cluster.Program("pgbench"), append([]string{"-h", host, "-p", port, "-U", "postgres"}, append(args, "postgres")...)...)
		cmd.Dir = t.TempDir()
		return cmd
	}
	if out, err := pgbench("-i", "-q", "-s", "4").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	load := pgbench("-n", "-c", "16", "-j", "2", "-T", "3600", "-l", "--log-prefix=load")
	var output strings.Builder
	load.Stdout, load.Stderr = &output, &output
	pgtest.Must(t, load.Start())
	ended := make(chan error, 1)
	// The goroutine ends with pgbench, which is interrupted below or killed on failure.
	go func() { ended <- load.Wait() }()
	defer func() { _ = load.Process.Kill() }()

	counter, err := pgx.Connect(t.Context(), "postgres://postgres@"+f.Members[0].ClientAddr+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer counter.Close(t.Context())
	countTransactions := func() (count int) { // pgbench does not flush its logs when it is interrupted
		pgtest.Must(t, counter.QueryRow(t.Context(), "SELECT count(*) FROM pgbench_history").Scan(&count))
		return count
	}
	committed := 0
	awaitTransactions := func(switchovers int) {
		before := committed
		pgtest.Eventually(t, fmt.Sprintf("200 transactions after %d switchovers", switchovers), func() bool {
			select {
			case err := <-ended:
				t.Fatalf("pgbench ended after %d switchovers: %v\n%s", switchovers, err, output.String())
			default:
			}
			committed = countTransactions()
			return committed >= before+200
		})
	}
	for done := 0; done < times; {
		awaitTransactions(done)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		if f.CheckReady(ctx, 2) == nil {
			m := f.Members[done%3] // any proxy accepts the command, not only the coordinator
			command := exec.CommandContext(ctx, f.Program, "switchover", "--http", m.HTTPAddr)
			if done%2 == 1 {
				host, port, _ := net.SplitHostPort(m.ClientAddr)
				command = exec.CommandContext(ctx, cluster.Program("psql"), "-h", host, "-p", port, "-U", "postgres", "-c", "SWITCHOVER", "lsnproxy")
			}
			out, err := command.CombinedOutput()
			if err != nil {
				t.Errorf("switchover %d: %v\n%s", done+1, err, out)
			}
			done, committed = done+1, countTransactions()
		}
		cancel()
	}
	awaitTransactions(times)
	_ = load.Process.Signal(syscall.SIGTERM) // a background job inherits that SIGINT is ignored
	<-ended
	if strings.Contains(output.String(), "ERROR") || strings.Contains(output.String(), "aborted") || strings.Contains(output.String(), "FATAL") {
		t.Errorf("clients got errors:\n%s", output.String())
	}
	_, longest := readPgbenchLogs(t, load.Dir)
	t.Logf("%d switchovers, %d transactions, the longest took %v", times, committed, longest)
}

// readPgbenchLogs returns the number of transactions in pgbench's logs and the longest latency. See
// "Per-Transaction Logging" in pgbench's manual.
func readPgbenchLogs(t *testing.T, dir string) (count int, longest time.Duration) {
	files, err := filepath.Glob(filepath.Join(dir, "load.*"))
	pgtest.Must(t, err)
	for _, name := range files {
		file, err := os.Open(name)
		pgtest.Must(t, err)
		for lines := bufio.NewScanner(file); lines.Scan(); count++ {
			fields := strings.Fields(lines.Text())
			if len(fields) > 2 {
				us, _ := strconv.Atoi(fields[2]) // fails only on a truncated last line
				longest = max(longest, time.Duration(us)*time.Microsecond)
			}
		}
		_ = file.Close()
	}
	return count, longest
}
